// SPDX-License-Identifier: BSD-3-Clause
//
// Sends forms to the API, and shows their equivalent commands. A form has one or more steps:
//
//   data-request  "METHOD /path"
//   data-body     the values to send; NAME[] is sent as a list, and NAME! even if it is false
//   data-command  the command; a part in brackets is left out if its value is empty
//   data-unless   NAME=VALUE, for which the step is skipped
//
// The form's data-next is the following page, and data-done the message there. In all of them, {NAME}
// is the value of a field, or one from the button that has opened the dialog. A textarea is a list.
//
// An option's data-values set other fields, and data-if="NAME" or "!NAME" hides an element otherwise.
// A field with data-path names a new volume or directory. data-initial gives a field a button's value.
import { base, localTime, renew } from "./live.js";
import { forget, remember, showNotices } from "./notices.js";
import { asSize, sizeProblem } from "./sizes.js";

const PLACE = /\{(\w+)\}/g;
const TIMEOUT_MS = 120000;
const NO_DIRECTORY = /^The directory \/(\S+) does not exist/;
const CHECK = "[data-request$='/portal-checks']"; // a step that changes nothing
const LOOPBACK = /^(127\.|\[::1\])/;

function valueOf(field) {
  if (field.type === "checkbox") return field.checked;
  if (field.type === "textarea") return field.value.split(/[\s,;]+/).filter(Boolean);
  return "size" in field.dataset ? asSize(field.value.trim()) : field.value.trim();
}

function valuesOf(form) {
  const values = JSON.parse(form.dataset.values ?? "{}");
  for (const field of form.querySelectorAll("[name]")) values[field.name] = valueOf(field);
  if (values.floating) Object.assign(values, { gateway: "", portals: "", network: "", reached: values.floating.split("/")[0] });
  // The form states who will have access, which replaces the command's confirmation.
  if (values.portals || values.network || values.floating) values.allow_remote = !LOOPBACK.test(values.portals);
  values.all_gateways = Boolean(values.network);
  return values;
}

const fill = (pattern, values, escape) => pattern.replace(PLACE, (_, name) => escape(values[name] ?? "", name));
const inUrl = (value) => String(value).replace(/^\//, "").split("/").map(encodeURIComponent).join("/");
const quote = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
const repeated = (items, name) => items.map(quote).join(` --${name} `) || "any";
const inCommand = (value, name) => (value === true ? "" : Array.isArray(value) ? repeated(value, name) : quote(value || name.toUpperCase()));
const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
const stepsOf = (form) => [...form.querySelectorAll("[data-request]:not([disabled])")];

function commandOf(step, values) {
  const isSet = (part) => [...part.matchAll(PLACE)].every(([, name]) => values[name]);
  const pattern = step.dataset.command.replace(/( ?)\[(.*?)\]/g, (_, space, part) => (isSet(part) ? space + part : ""));
  const { owner } = document.body.dataset;
  return `copygate ${fill(pattern, values, inCommand)}${owner === "copygate" ? "" : ` --owner ${quote(owner)}`}`;
}

function update(form) {
  const values = valuesOf(form);
  for (const step of form.querySelectorAll("[data-unless]")) {
    const [name, value] = step.dataset.unless.split("=");
    step.hidden = step.disabled = values[name] === value;
  }
  for (const shown of form.querySelectorAll("[data-value]")) {
    const value = values[shown.dataset.value];
    shown.textContent = value && "time" in shown.dataset ? localTime(value) : value;
  }
  for (const part of form.querySelectorAll("[data-if]")) {
    const value = values[part.dataset.if.replace("!", "")];
    part.hidden = Boolean(value?.length ?? value) === part.dataset.if.startsWith("!");
    for (const field of part.querySelectorAll("input")) field.disabled = Boolean(field.closest("[data-if][hidden]"));
  }
  for (const field of form.querySelectorAll("[data-size]")) field.setCustomValidity(sizeProblem(field.value.trim()));
  const typed = form.querySelector("[data-confirm]");
  if (typed) form.querySelector("[type=submit]").disabled = typed.value.trim() !== values[typed.dataset.confirm];
  const isUnreachable = values.via === "windows" && LOOPBACK.test(values.portals);
  form.elements.portals?.setCustomValidity(isUnreachable ? "Windows cannot reach a loopback address." : "");
  const box = form.querySelector(".command");
  if (box) {
    const commands = stepsOf(form).filter((step) => step.dataset.command);
    box.hidden = commands.length === 0;
    box.querySelector("pre").textContent = commands.map((step) => commandOf(step, values)).join("\n");
  }
}

function applyOption(select) {
  for (const [name, value] of Object.entries(JSON.parse(select.selectedOptions[0]?.dataset.values ?? "{}"))) {
    select.form.querySelector(`[name=${name}]`).value = value;
  }
}

// Resolves to the result, or to { error }. With `unsure`, the change may have been made.
async function send(form, request, body) {
  const [method, path] = request.split(" ");
  // The server words its errors for a form with these fields.
  const fields = [...form.querySelectorAll("[name]:not([hidden], [type=hidden])")].map((one) => one.name);
  const headers = { "Content-Type": "application/json", "Copygate-Form": fields.join(" ") };
  const options = { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) };
  const response = await fetch(base + path, options).catch(() => null);
  const answer = await response?.json().catch(() => null);
  const status = response?.status;
  if (answer && response.ok) return { result: answer, status };
  if (!answer?.error) return { error: "The web server did not respond.", unsure: true };
  const { message, hint } = answer.error;
  return { error: `${sentence(message)}.\n${sentence(hint)}`.trim(), status, unsure: status === 503 || status === 504 };
}

function sendStep(form, step, values) {
  const body = {};
  for (const [, name, isList, always] of (step.dataset.body ?? "").matchAll(/(\w+)(\[\])?(!)?/g)) {
    if (values[name] || always) body[name] = isList ? [values[name]] : values[name];
  }
  return send(form, fill(step.dataset.request, values, inUrl), body);
}

// What lets the user continue after a failure: creating a missing directory, or going on with a
// volume that exists now.
function wayOut(form, values, { error, status, unsure }, isPartial) {
  const directory = form.querySelector("[data-path]:enabled") && status === 404 && error.match(NO_DIRECTORY)?.[1];
  if (directory) {
    const button = Object.assign(document.createElement("button"), { type: "button" });
    button.textContent = `Create the directory ${directory} and continue`;
    button.addEventListener("click", async () => {
      const answer = await send(form, "POST /api/v1/directories", { name: directory });
      if (answer.error && answer.status !== 409) showFailure(form, answer.error);
      else submit(form);
    });
    return ["\n", button];
  }
  if (!form.dataset.next.startsWith("/connect/") || !(isPartial || unsure || status === 409)) return [];
  const href = base + fill(form.dataset.next, values, inUrl);
  return ["\n", Object.assign(document.createElement("a"), { href, textContent: `Continue with the volume ${values.name}` })];
}

function showFailure(form, ...content) {
  const alert = form.querySelector("[role=alert]");
  const dialog = form.closest("dialog");
  if (dialog && !dialog.open) dialog.showModal(); // it was closed while the request was in flight
  alert.replaceChildren(...content);
  alert.scrollIntoView({ block: "nearest" });
}

// A step that has succeeded is disabled, so that another attempt continues after it.
async function submit(form) {
  if (form.ariaBusy) return;
  const values = valuesOf(form);
  const title = [form.querySelector("[type=submit]")?.textContent, values.volume || values.name].filter(Boolean).join(", ");
  const secret = form.querySelector("[name=chap_secret]:enabled")?.value;
  const doubt = `The change may have been made.${secret ? ` If so, the CHAP secret is now ${secret}` : ""}`;
  let done = fill(form.dataset.done ?? "", values, String);
  let job;
  // Stored before the request, because the user may leave the page instead of waiting.
  const key = [location.pathname, title, done].join();
  const isChange = form.querySelector("[data-request*='/api/']");
  const pending = isChange && remember({ key, unsure: `${title}: no result was received. ${doubt}` });
  form.ariaBusy = "true";
  form.querySelector("[role=alert]").replaceChildren();
  for (const step of stepsOf(form)) {
    const answer = await sendStep(form, step, values);
    if (answer.error) {
      if (!answer.unsure) await renew(form).then(() => forget((one) => one.id === pending));
      const isPartial = form.querySelector(`[data-request]:not(${CHECK})`).disabled;
      const text = (isPartial ? `${done} The next step failed:\n` : "") + answer.error + (answer.unsure && isChange ? `\n${doubt}` : "");
      form.ariaBusy = null;
      update(form);
      return showFailure(form, text, ...(step.matches(CHECK) && !isPartial ? [] : wayOut(form, values, answer, isPartial)));
    }
    const { id, omitted, unconfirmed } = answer.result;
    for (const { gateway, reason } of omitted ?? []) done += ` Gateway ${gateway} was omitted: ${reason}.`;
    for (const { gateway } of unconfirmed ?? []) {
      done += ` Gateway ${gateway} has not confirmed this, so hosts may keep their earlier access through it.`;
    }
    if (answer.status === 202) job = id;
    step.disabled = true;
  }
  forget((one) => one.key === key || (job && one.job === job) || form.dataset.next === "/login");
  remember(job ? { job, title } : { done, secret });
  if (secret) scrollTo(0, 0); // a reload keeps the position, and the secret appears at the top
  if (form.dataset.next) location.assign(base + fill(form.dataset.next, values, inUrl));
  else location.reload();
}

function prepare(form) {
  for (const field of form.querySelectorAll("[name=chap_secret]")) {
    field.value = btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(48))))
      .replace(/[+/0O1Il]/g, "")
      .slice(0, 16);
  }
  form.querySelectorAll("select").forEach(applyOption);
  update(form);
}

function openDialog({ open, values }) {
  const dialog = document.getElementById(open);
  const form = dialog.querySelector("form");
  if (!form.ariaBusy) {
    form.reset();
    form.dataset.values = values;
    for (const step of form.querySelectorAll("[data-request]")) step.disabled = false;
    form.querySelector("[role=alert]")?.replaceChildren();
    for (const field of form.querySelectorAll("[data-initial]")) field.value = JSON.parse(values)[field.dataset.initial];
    prepare(form);
  }
  dialog.showModal();
}

async function copy(button, code) {
  getSelection().selectAllChildren(code); // remains if the browser offers no clipboard
  if (!navigator.clipboard) return;
  await navigator.clipboard.writeText(code.textContent);
  getSelection().empty();
  button.textContent = "Copied";
  setTimeout(() => (button.textContent = "Copy"), 1500);
}

function save(download, code) {
  const href = URL.createObjectURL(new Blob([code.textContent], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download }).click();
}

function logInWithLink() {
  const form = document.getElementById("login");
  if (!form || !location.hash.startsWith("#cgw_")) return;
  form.elements.link.value = location.hash;
  history.replaceState(null, "", location.pathname);
  submit(form);
  form.reset();
  form.querySelector("[type=submit]").focus(); // scrolls to a refusal
}

document.addEventListener("click", ({ target }) => {
  const button = target.closest("button");
  const data = button?.dataset ?? {};
  const code = button?.closest(".code")?.querySelector("pre");
  if ("open" in data) openDialog(data);
  if ("close" in data) button.closest("dialog").close();
  if ("copy" in data) copy(button, code);
  if ("save" in data) save(data.save, code);
});

// On the document, because live.js replaces dialogs.
document.addEventListener("input", ({ target }) => {
  if (!target.form?.matches("[data-next]")) return;
  if (target.matches("select")) applyOption(target);
  update(target.form);
});
document.addEventListener("submit", (event) => {
  if (!event.target.matches("[data-next]")) return;
  event.preventDefault();
  submit(event.target);
});
document.addEventListener("close", () => document.querySelector("form[aria-busy]") || showNotices(), true);
document.querySelectorAll("form[data-next]").forEach(prepare);
addEventListener("pageshow", (event) => event.persisted && location.reload());
addEventListener("hashchange", logInWithLink);
showNotices();
logInWithLink();
