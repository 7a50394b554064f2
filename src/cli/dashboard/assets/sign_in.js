// Signs in with the secret in the address, and takes it out of the address bar.

function signIn() {
  const secret = new URLSearchParams(location.hash.slice(1)).get("secret");
  if (!secret) return;
  history.replaceState(null, "", location.pathname + location.search);
  const field = document.getElementById("password");
  // Browsers do not offer to save a hidden field.
  field.type = "hidden";
  field.value = secret;
  field.form.submit();
}

signIn();
// Pasting the address into this page's tab loads nothing.
addEventListener("hashchange", signIn);
