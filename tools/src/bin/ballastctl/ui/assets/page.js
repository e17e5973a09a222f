// Keeps a view current: asks for the same page each second, and changes what differs. The server
// makes all of the content, and all links and forms work without this.
"use strict";

const PAUSE_MS = 1000;
// Over the time for which the server waits for the cluster.
const ANSWER_MS_MAX = 7000;
const LIVE_PARTS = ["health", "main", "source"];

let timer = 0;
let request = null;

// Makes `old` like `fresh` in place, so that focus and selection stay.
function update(old, fresh) {
  // A link that has the focus must never turn into one to something else.
  const isOther = old.nodeName === "A" && old.getAttribute("href") !== fresh.getAttribute?.("href");
  if (old.nodeName !== fresh.nodeName || old.id !== fresh.id || isOther) {
    old.replaceWith(fresh);
  } else if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
  } else if (old.nodeName !== "FORM" && !old.isEqualNode(fresh)) {
    for (const name of old.getAttributeNames()) {
      if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    }
    for (const { name, value } of fresh.attributes) {
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
    after.forEach((child, nth) => (nth < before.length ? update(before[nth], child) : old.append(child)));
    before.slice(after.length).forEach((child) => child.remove());
  }
}

function show(page) {
  const isAnswer = Boolean(page?.getElementById("main"));
  if (isAnswer && !page.body.hasAttribute("data-live")) return location.reload();
  document.getElementById("lost").hidden = isAnswer;
  document.body.classList.toggle("old", !isAnswer);
  document.title = isAnswer ? page.title : "No connection - Ballast";
  if (isAnswer) {
    for (const id of LIVE_PARTS) update(document.getElementById(id), page.getElementById(id));
  }
  timer = setTimeout(refresh, PAUSE_MS);
}

function stop() {
  clearTimeout(timer);
  request?.abort();
}

// Unlike fetch, this parses the answer itself, so no script handles markup as text.
function refresh() {
  stop();
  const own = (request = new XMLHttpRequest());
  own.open("GET", location.href);
  own.responseType = "document";
  own.timeout = ANSWER_MS_MAX;
  own.onload = () => show(own.response);
  own.onerror = own.ontimeout = () => show(null);
  own.send();
}

// A tab that nobody sees costs the cluster nothing, and hides what it has until that is renewed.
function followVisibility() {
  document.body.classList.add("old");
  if (document.hidden) stop();
  else refresh();
}

function filter(event) {
  const form = event.target.closest("#filters");
  if (!form) return;
  event.preventDefault();
  const given = [...new FormData(form)].filter(([, value]) => value);
  history.replaceState(null, "", `?${new URLSearchParams(given)}`);
  refresh();
}

if (document.body.hasAttribute("data-live")) {
  document.addEventListener("visibilitychange", followVisibility);
  for (const kind of ["input", "change", "submit"]) document.addEventListener(kind, filter);
  if (document.hidden) followVisibility();
  else timer = setTimeout(refresh, PAUSE_MS / 4);
}
