// SPDX-License-Identifier: BSD-3-Clause
//
// Shows the outcome of an action at the top of the window, on the following pages of this tab:
//
//   { done, secret }         a success, which is shown once
//   { unsure, key }          a request without an answer, which stays until it is dismissed
//   { job, title }           a job, which is followed to its end; its failure stays until it is dismissed
import { base, load, refresh } from "./live.js";

const POLL_MS = 1000;
const list = document.getElementById("outcomes");

const stored = () => JSON.parse(sessionStorage.getItem("notices") ?? "[]");
const store = (notices) => sessionStorage.setItem("notices", JSON.stringify(notices));
export const forget = (matches) => store(stored().filter((one) => !matches(one)));

export function remember(notice) {
  const id = `notice-${Math.random()}`;
  store([...stored(), { ...notice, id }]);
  return id;
}

function add({ id }, tone, text) {
  const box = document.getElementById("notice").content.firstElementChild.cloneNode(true);
  box.id = id;
  show(box, tone, text);
  box.querySelector("button").addEventListener("click", () => {
    forget((one) => one.id === id);
    box.remove();
  });
  return list.appendChild(box);
}

function show(box, tone, ...content) {
  box.className = `note ${tone}`;
  box.firstElementChild.replaceChildren(...content);
}

async function follow(notice) {
  const box = add(notice, "", `${notice.title}: started.`);
  let hasRun = false;
  while (box.isConnected) {
    const [response, page] = await load(`${base}/jobs/${notice.job}`).catch(() => []);
    const job = page?.querySelector("[data-state]");
    const state = job?.dataset.state ?? (response?.status === 404 ? "lost" : "unknown");
    const reason = [...(page?.querySelectorAll("#reason, #hint") ?? [])].map((one) => one.textContent).join(" ");
    const tone = { done: "good", running: "", unknown: "warn" }[state] ?? "bad";
    const content = job ?? new Text(`${notice.title}: the outcome is not known. ${reason || "The web server does not respond."}`);
    if (!content.isEqualNode(box.firstElementChild.firstChild)) show(box, tone, content);
    if (state === "done") forget((one) => one.id === notice.id);
    if (state !== "running" && state !== "unknown") return hasRun && refresh();
    hasRun = true;
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

function showDone({ id, done, secret }) {
  const box = document.getElementById("secret");
  if (secret && !box) return add({ id }, "good", `${done} Store the CHAP secret now: ${secret}`);
  if (done) add({ id: "done" }, "good", done);
  if (secret) {
    box.querySelector("pre").textContent = secret;
    box.hidden = false;
    box.scrollIntoView({ block: "nearest" });
  }
  forget((one) => one.id === id);
}

export function showNotices() {
  if (document.getElementById("login")) return;
  for (const notice of stored().filter(({ id }) => !document.getElementById(id))) {
    if (notice.job) follow(notice);
    else if (notice.unsure) add(notice, "warn", notice.unsure);
    else if (!document.querySelector("[data-retry]")) showDone(notice);
  }
}
