// Keeps the page current, or says how old it is and why. Everything else works without JavaScript.
//
// Every page asks the dashboard at the same interval, and so notices an outage and a sign-out. One that may not change
// asks only for `ping`.

const INTERVAL_MS = 5000;
const SEARCH_PAUSE_MS = 20;
const TIMEOUT_MS = 35000;
// The time to read an action's result, before an update removes it. Bad news takes longer.
const NOTICE_MS = { good: 3000, other: 15000 };

const byId = (id) => document.getElementById(id);
const [toggle, content] = [byId("live"), byId("content")];
let isPaused = false;
let isLoading = false;
// Why the last request failed.
let failure = null;
let title = document.title;
let readAt = Date.now() - content.dataset.age;
let noticeAt = Date.now();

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
  patchChildren(old, [...fresh.childNodes]);
}

// Children with an id are paired by it, and the others by their order.
function patchChildren(parent, nodes) {
  for (const child of [...parent.children]) {
    if (child.id && !nodes.some((node) => node.id === child.id)) child.remove();
  }
  const rest = [...parent.childNodes];
  for (const node of nodes) {
    const index = node.id ? rest.findIndex((child) => child.id === node.id) : rest[0] && !rest[0].id ? 0 : -1;
    if (index < 0) {
      parent.insertBefore(node, rest[0] ?? null);
    } else {
      rest.splice(0, index).forEach((child) => child.remove());
      patch(rest.shift(), node);
    }
  }
  rest.forEach((child) => child.remove());
}

// Rows must not move under a selection, or while the mouse or the keyboard is on one of their buttons.
function whyHeld() {
  if (content.dataset.updates !== "live") return "Reload it to update it.";
  if (isPaused) return "Updates are paused.";
  if (!getSelection().isCollapsed) return "Updates are on hold while text is selected.";
  const isAiming = matchMedia("(hover: hover)").matches && document.querySelector(".actions :is(a, button):hover");
  if (isAiming || document.querySelector(".actions :focus-visible")) return "Updates are on hold while you are on a button.";
  return null;
}

async function refresh() {
  if (isLoading || document.hidden) return;
  isLoading = true;
  failure = await load().catch(() => "The dashboard is not responding.");
  isLoading = false;
  showState();
  carryOn();
}

// Returns why it has failed, or null.
async function load() {
  const isHeld = whyHeld();
  const nextStep = byId("continues")?.dataset.next;
  const address = isHeld ? `ping${location.search}` : nextStep ?? location.href;
  const response = await fetch(address, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.status === 401) {
    // Unlike a reload, this never sends a form again.
    location.replace(location.pathname + location.search);
    return "You are signed out.";
  }
  if (isHeld && response.ok) return null;

  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  // The dashboard sends an action's result only once.
  const notice = page.getElementById("notice");
  if (notice) showNotice(notice);
  if (!page.getElementById("content")) return `The dashboard is not responding (status ${response.status}).`;
  // The old figures stay, unless the page is an error already.
  const error = page.getElementById("failure");
  if (error && (isHeld || !byId("failure"))) return error.dataset.text;
  if (isHeld || whyHeld()) return null;

  if (response.redirected) history.replaceState(null, "", response.url);
  patch(content, page.getElementById("content"));
  dropOldNotice();
  title = page.title;
  readAt = Date.now() - content.dataset.age;
  return null;
}

function showNotice(notice) {
  byId("notice")?.remove();
  content.before(notice);
  noticeAt = Date.now();
}

// An action's result describes the page that it came with, so it goes when that does.
function dropOldNotice() {
  const notice = byId("notice");
  if (Date.now() - noticeAt > NOTICE_MS[notice?.classList.contains("good") ? "good" : "other"]) notice?.remove();
}

function showState() {
  const [age, held] = [Date.now() - readAt, whyHeld()];
  const isSearching = byId("continues") && !held;
  // A live page has one more interval for the answer to arrive.
  byId("stale").hidden = !failure && (isSearching || age < (held ? 1 : 2) * INTERVAL_MS);
  byId("stale").classList.toggle("critical", Boolean(failure));
  setText(byId("stale-time"), `${new Date(readAt).toISOString().slice(11, 19)} UTC`);
  setText(byId("stale-age"), `, ${duration(age)} ago`);
  setText(byId("stale-why"), failure ?? held ?? "The dashboard has yet to answer.");

  toggle.hidden = content.dataset.updates !== "live";
  toggle.className = failure ? "critical" : held || !byId("stale").hidden ? "" : "good";
  setText(toggle, isPaused ? "Updates paused" : failure ? "Retrying" : held ? "Updates on hold" : "Live");
  document.title = failure ? `Outdated: ${title}` : title;
}

// A screen reader announces even a text that is replaced by itself.
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function duration(ms) {
  const [seconds, minutes, hours] = [1e3, 6e4, 36e5].map((unit) => Math.floor(ms / unit));
  return hours ? `${hours}h ${minutes % 60}m` : minutes ? `${minutes}m ${seconds % 60}s` : `${seconds}s`;
}

// A search reads on with each request.
function carryOn() {
  if (byId("continues") && !failure && !whyHeld()) setTimeout(refresh, SEARCH_PAUSE_MS);
}

showState();
carryOn();
toggle.addEventListener("click", () => {
  isPaused = !isPaused;
  showState();
  refresh();
});
document.addEventListener("visibilitychange", () => {
  // Nobody reads a notice while its tab is hidden.
  noticeAt = document.hidden ? Infinity : Math.min(noticeAt, Date.now());
  refresh();
});
setInterval(refresh, INTERVAL_MS);
setInterval(showState, 1000);
