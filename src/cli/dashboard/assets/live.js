// Keeps the page current. Everything else works without JavaScript.

const INTERVAL_MS = 5000;
const SEARCH_PAUSE_MS = 20;
const TIMEOUT_MS = 35000;

const toggle = document.getElementById("live");
const offline = document.getElementById("offline");
let isPaused = false;
let isLoading = false;
let updatedAt = new Date();

// Changes only what differs, which preserves the focus, scroll positions and typed text.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  // A form is replaced if its target changes, so that a focused button never starts to act on something else.
  if (!(old instanceof Element) || old.nodeName !== fresh.nodeName
      || old.getAttribute("action") !== fresh.getAttribute("action")) {
    old.replaceWith(fresh);
    return;
  }
  // Only the visitor opens and closes details.
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
  after.forEach((node, index) => (before[index] ? patch(before[index], node) : old.append(node)));
  before.slice(after.length).forEach((node) => node.remove());
}

// Rows must not move under a selection, or while the mouse or the keyboard is on one of their buttons.
function mayUpdate() {
  if (isPaused) return false;
  const isAiming = matchMedia("(hover: hover)").matches && document.querySelector(".actions :is(a, button):hover");
  const isHeld = isAiming || document.querySelector(".actions :focus-visible") || !getSelection().isCollapsed;
  toggle.textContent = isHeld ? "Updates on hold" : "Live";
  return !isHeld;
}

async function refresh() {
  if (isLoading || document.hidden || !mayUpdate()) return;
  isLoading = true;
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.status === 401) return location.reload();
    // A search that has expired starts again under a new address.
    if (response.redirected) history.replaceState(null, "", response.url);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const content = page.getElementById("content");
    if (!content) throw new Error(`unexpected response with status ${response.status}`);
    if (!mayUpdate()) return;
    patch(document.getElementById("content"), content);
    document.title = page.title;
    // A page that has become final, such as that of a task that has ended, no longer loads this script.
    if (response.status < 500 && !page.scripts.length) isPaused = toggle.hidden = true;
    updatedAt = new Date();
    offline.hidden = true;
    carryOn();
  } catch {
    offline.textContent = `The dashboard is not responding. This page is from ${updatedAt.toLocaleString()}. Retrying…`;
    offline.hidden = false;
  } finally {
    isLoading = false;
  }
}

// A search reads on with each request.
function carryOn() {
  if (document.getElementById("continues")) setTimeout(refresh, SEARCH_PAUSE_MS);
}

carryOn();
toggle.hidden = false;
toggle.addEventListener("click", () => {
  isPaused = !isPaused;
  toggle.textContent = isPaused ? "Updates paused" : "Live";
  toggle.classList.toggle("on", !isPaused);
  refresh();
});
document.addEventListener("visibilitychange", refresh);
setInterval(refresh, INTERVAL_MS);
