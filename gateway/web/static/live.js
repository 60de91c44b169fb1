// SPDX-License-Identifier: BSD-3-Clause
//
// Keeps a page current: fetches it again, and replaces the elements with data-live that have changed.
// With data-live="search", only a search does that. An element with data-load is filled once.
// In an open dialog, an element with data-renew is replaced only after a refusal.

const INTERVAL_MS = 3000;
const TIMEOUT_MS = 25000;
export const base = document.body.dataset.base;
const stale = document.getElementById("stale");
let updated = new Date();
let newest = 0;

const LOCAL = new Intl.DateTimeFormat(undefined, {
  year: "numeric", month: "short", day: "numeric", hour: "numeric", minute: "2-digit", second: "2-digit", timeZoneName: "short",
});
export const localTime = (iso) => LOCAL.format(new Date(iso));

// Converts the times, and labels the cells for narrow screens, which show no column headings.
function complete(page) {
  for (const cell of page.querySelectorAll("td:not(:first-child)")) {
    const heading = cell.closest("table").rows[0].cells[cell.cellIndex];
    if (!cell.textContent.trim()) cell.replaceChildren();
    else if (!heading.querySelector(".unseen")) cell.dataset.label = heading.textContent.trim();
  }
  for (const time of page.querySelectorAll("time")) time[time.title ? "title" : "textContent"] = localTime(time.dateTime);
  return page;
}

export async function load(url, signal = AbortSignal.timeout(TIMEOUT_MS)) {
  const response = await fetch(url, { signal });
  return [response, complete(new DOMParser().parseFromString(await response.text(), "text/html"))];
}

function replace(old, fresh) {
  const selection = getSelection();
  if (old.matches("dialog[open]")) return; // it acts only on what it shows
  if (!fresh || old.isEqualNode(fresh) || (!selection.isCollapsed && old.contains(selection.anchorNode))) return;
  // The focus follows the same control, never its position: another volume may be there now.
  const focused = old.contains(document.activeElement) && document.activeElement.cloneNode();
  const scrolled = old.querySelector(".scroll")?.scrollLeft ?? 0;
  old.replaceWith(fresh);
  fresh.querySelector(".scroll")?.scrollTo(scrolled, 0);
  if (focused) {
    const same = [...fresh.querySelectorAll(focused.tagName)].find((one) => one.cloneNode().isEqualNode(focused));
    same?.focus({ preventScroll: true });
  }
  if (old.id === "jobs" && !fresh.querySelector("progress")) loadParts();
}

export async function renew(form) {
  const parts = [...form.querySelectorAll("[data-renew]")];
  const [, page] = parts.length ? await load(location.href).catch(() => []) : [];
  for (const old of parts) old.replaceWith(page?.getElementById(old.id) ?? old);
}

// Not while the page shows something that it would lose.
function reload() {
  const kept = [...document.querySelectorAll("dialog, form [role=alert], #secret")];
  if (kept.some((one) => one.checkVisibility())) stale.textContent = "This page is out of date. Reload it.";
  else location.reload();
}

export async function refresh() {
  const number = ++newest;
  const [response, page] = await load(location.href).catch(() => []);
  // A reload during a change would lose its result.
  if (number !== newest || document.querySelector("form[aria-busy]")) return;
  const isWaiting = document.querySelector("[data-retry]");
  if (response?.status === 401 || (isWaiting && response?.status < 500)) return reload();
  let problem = "";
  if (response?.ok) {
    updated = new Date();
    const parts = [...document.querySelectorAll("[data-live]")];
    const ids = (all) => [...all].map((one) => one.id).join();
    if (ids(parts) !== ids(page.querySelectorAll("[data-live]"))) return reload();
    for (const old of parts) replace(old, page.getElementById(old.id));
  } else if (!isWaiting) {
    const reason = page?.getElementById("reason")?.textContent ?? "The web server does not respond.";
    problem = `${reason} This page shows the state at ${updated.toLocaleTimeString()}.`;
  }
  if (stale.textContent !== problem) stale.textContent = problem;
}

async function poll() {
  if (!document.hidden) await refresh();
  pollLater();
}

function pollLater() {
  if (document.querySelector('[data-live=""], [data-retry]')) setTimeout(poll, INTERVAL_MS);
}

async function loadParts() {
  for (const part of document.querySelectorAll("[data-load]")) {
    const [response, page] = await load(base + part.dataset.load, null).catch(() => []);
    part.replaceChildren(...(response?.ok ? page.body.childNodes : ["Unknown"]));
  }
}

let typing;
document.querySelector("[role=search]")?.addEventListener("input", (event) => {
  clearTimeout(typing);
  typing = setTimeout(() => {
    const url = new URL(location.href);
    for (const [name, value] of new FormData(event.target.form)) url.searchParams.set(name, value);
    url.searchParams.delete("offset");
    history.replaceState(null, "", url);
    refresh();
  }, 200);
});

complete(document);
loadParts();
pollLater();
