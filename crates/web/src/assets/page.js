// The server renders all HTML; this script applies its updates and submits forms. A test checks its types with tsc.

const MAX_LOG_LINES = 2000;
/** The server sends a message at least every 5 seconds. */
const STREAM_TIMEOUT_MS = 15_000;
const RECONNECT_MS = 2000;
const NOTICE_MS = 6000;

// Signing in passes the session's key once. Streams, actions and shells need it in addition to the cookie.
async function storeKey() {
  if (!location.hash.startsWith("#key=")) return;
  const key = location.hash.slice("#key=".length);
  history.replaceState(null, "", location.pathname + location.search);

  // A link from another site must not replace the key of a working session.
  const earlier = sessionKey();
  localStorage.setItem("session-key", key);
  const checked = await fetch("key", { method: "POST", body: new URLSearchParams({ key }) }).catch(() => undefined);
  if (checked?.status === 401 || checked?.status === 403) localStorage.setItem("session-key", earlier);
}
const sessionKey = () => localStorage.getItem("session-key") ?? "";

/** @param {string} id */
const byId = (id) => document.getElementById(id);

/**
 * Parses HTML that the server has rendered.
 * @param {string} html
 */
function parse(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  return template.content;
}

/** @param {Event} event @param {string} selector */
function closest(event, selector) {
  const element = event.target instanceof Element ? event.target.closest(selector) : null;
  return element instanceof HTMLElement ? element : null;
}

/**
 * Formats a time in the browser's zone, as `2026-01-02 13:23:37`.
 * @param {string} time
 */
const localTime = (time) => new Date(time).toLocaleString("sv-SE");

// Live updates

/** @param {Node} node */
const keyOf = (node) => `${node.nodeName}#${node instanceof Element ? node.getAttribute("id") ?? "" : ""}`;

/**
 * Changes the children of `current` to match those of `wanted`. Nodes are reused, so they keep their focus, selection, scroll
 * position and typed text.
 * @param {Node} current @param {Node} wanted
 */
function morphChildren(current, wanted) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const node of current.childNodes) {
    const key = keyOf(node);
    unused.get(key)?.push(node) ?? unused.set(key, [node]);
  }
  const nodes = [...wanted.childNodes].map((node) => {
    const match = unused.get(keyOf(node))?.shift();
    if (match) morph(match, node);
    return match ?? node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  // Moving a node would close its dialog and take its focus, so the others move around it.
  const pinned = nodes.find((node) => node.parentNode === current && node.contains(document.activeElement));
  let next = current.firstChild;
  for (const node of nodes) {
    if (node === next || node === pinned) next = node.nextSibling;
    else current.insertBefore(node, next);
  }
}

/** @param {Node} current @param {Node} wanted */
function morph(current, wanted) {
  if (!(current instanceof Element && wanted instanceof Element)) {
    if (current.nodeValue !== wanted.nodeValue) current.nodeValue = wanted.nodeValue;
    return;
  }
  if (current.matches("[data-keep], dialog[open]") || current.isEqualNode(wanted)) return;
  for (const name of current.getAttributeNames()) {
    if (!wanted.hasAttribute(name) && name !== "open" && name !== "data-copied") current.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  morphChildren(current, wanted);
}

/** @param {HTMLElement} log */
const isAtEnd = (log) => log.scrollHeight - log.scrollTop - log.clientHeight < 24;

/** The text of the line that was being read when a new stream replaced the log. */
let readLine = "";

function clearLog() {
  const log = byId("log");
  if (log && !isAtEnd(log)) {
    const { top } = log.getBoundingClientRect();
    readLine = [...log.children].find((line) => line.getBoundingClientRect().top >= top)?.textContent ?? "";
  }
  for (const id of ["log", "log-error"]) byId(id)?.replaceChildren();
  log?.setAttribute("aria-busy", "true");
}

/** @param {string} html */
function appendLog(html) {
  const log = byId("log");
  if (!log) return;
  const follows = isAtEnd(log);
  const lines = parse(html);
  for (const time of lines.querySelectorAll("time")) {
    if (time.dateTime) time.textContent = localTime(time.dateTime).slice(5);
  }
  log.append(lines);
  log.ariaBusy = "false";
  for (let extra = log.childElementCount - MAX_LOG_LINES; extra > 0; extra--) log.firstElementChild?.remove();
  if (follows) log.scrollTop = log.scrollHeight;

  const line = readLine && [...log.children].find((own) => own.textContent === readLine);
  if (!line) return;
  readLine = "";
  log.scrollTop += line.getBoundingClientRect().top - log.getBoundingClientRect().top;
}

/** @type {EventSource | undefined} */
let stream;
let streamTimer = 0;

function disconnect() {
  clearTimeout(streamTimer);
  stream?.close();
}

function reconnectLater() {
  disconnect();
  document.documentElement.dataset.connection = "lost";
  streamTimer = setTimeout(connect, RECONNECT_MS);
}

/** Opens the tab's one stream. A hidden tab has none, because browsers allow only six connections to a server. */
function connect() {
  disconnect();
  if (document.hidden || !byId("live")) return;
  const view = location.pathname.slice(location.pathname.lastIndexOf("/") + 1);
  const query = new URLSearchParams(location.search);
  query.set("key", sessionKey());
  const source = new EventSource(`stream/${view}?${query}`);
  const restartTimeout = () => {
    clearTimeout(streamTimer);
    streamTimer = setTimeout(reconnectLater, STREAM_TIMEOUT_MS);
  };
  /** @param {string} name @param {(data: any) => void} handle */
  const on = (name, handle) =>
    source.addEventListener(name, (event) => {
      restartTimeout();
      handle(JSON.parse(event.data));
    });
  /** @type {string[]} */
  let chunks = [];
  on("body", (/** @type {(string | number)[]} */ patch) => {
    chunks = patch.map((chunk) => (typeof chunk === "number" ? chunks[chunk] : chunk));
    const live = byId("live");
    if (live) morphChildren(live, parse(chunks.join("")));
    mirrorInputs();
    startShell();
    startJob();
    delete document.documentElement.dataset.connection;
  });
  on("log", appendLog);
  on("log-error", (/** @type {string} */ text) => {
    if (!byId("log-error")?.textContent?.includes(text)) byId("log-error")?.append(`${text}\n`);
  });
  on("clear-log", clearLog);
  on("ping", () => {});
  on("static", disconnect);
  on("signed-out", () => location.reload());
  source.addEventListener("error", reconnectLater);
  stream = source;
  restartTimeout();
}

// Forms

/** Shows the value of an input wherever its form has a `data-mirror` element, and fills new time inputs. */
function mirrorInputs() {
  for (const input of document.querySelectorAll("input")) {
    if (input.dataset.time) input.value = localTime(input.dataset.time).slice(0, 16);
    delete input.dataset.time;
  }
  for (const mirror of document.querySelectorAll("[data-mirror]")) {
    const input = mirror.closest("form")?.elements.namedItem(mirror.getAttribute("data-mirror") ?? "");
    if (input instanceof HTMLInputElement && mirror.textContent !== input.value) mirror.textContent = input.value;
  }
}

/** @param {HTMLFormElement} form */
const fieldsOf = (form) => new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, String(value)]));

/** @param {HTMLFormElement} form */
async function submitAction(form) {
  if (form.hasAttribute("aria-busy")) return;
  form.setAttribute("aria-busy", "true");
  try {
    const body = fieldsOf(form);
    body.set("key", sessionKey());
    const response = await fetch("action", { method: "POST", body });
    if (response.status === 401) return location.reload();
    if (response.ok && form.dataset.next) return location.assign(form.dataset.next);
    const text = await response.text();
    const notice = parse(text).firstElementChild;
    if (!notice) return alert(text);
    byId("notices")?.append(notice);
    if (response.ok) setTimeout(() => notice.remove(), NOTICE_MS);
  } catch {
    alert("The server did not respond, so the action may not have been performed.");
  } finally {
    form.removeAttribute("aria-busy");
    form.closest("dialog")?.close();
  }
}

/**
 * The typed answers whose questions have been withdrawn. They fill in the same questions if those are asked again.
 * @type {Map<string, string>}
 */
const earlierAnswers = new Map();

/** @param {Element | null} input @returns {input is HTMLInputElement | HTMLTextAreaElement} */
const isTyped = (input) => input instanceof HTMLTextAreaElement || (input instanceof HTMLInputElement && input.type !== "checkbox");

function withdrawQuestions() {
  for (const input of document.querySelectorAll("#questions [name]")) {
    if (isTyped(input)) earlierAnswers.set(input.name, input.value);
  }
  byId("questions")?.replaceChildren();
}

/**
 * Sends the form of a job. The reply is a plan to confirm, further questions, an error, or a link to the started operation.
 * @param {HTMLFormElement} form
 */
async function submitJob(form) {
  const [reply, questions] = ["reply", "questions"].map(byId);
  if (!reply || !questions || form.hasAttribute("aria-busy")) return;
  form.setAttribute("aria-busy", "true");
  const body = fieldsOf(form);
  const typed = body.toString();
  body.set("key", sessionKey());

  let content = parse("");
  try {
    const response = await fetch("action", { method: "POST", body });
    if (response.status === 401) return location.reload();
    // The router's own error pages lack this header.
    if (!response.headers.has("cross-origin-opener-policy")) throw new Error(response.statusText);
    content = parse(await response.text());
  } catch {
    content.append(`The server did not respond. ${body.has("plan") ? "The change may have started: check before you repeat it." : "Try again."}`);
  }

  const next = content.querySelector("a[data-next]")?.getAttribute("href");
  if (next) return location.replace(next);
  form.removeAttribute("aria-busy");
  // This plan is for other values than those that the form has now.
  if (typed !== fieldsOf(form).toString() && !body.has("plan")) return;

  /** @type {Element | undefined} */
  let first;
  for (const question of content.querySelectorAll("[data-question]")) {
    const input = question.querySelector("[name]");
    question.remove();
    if (!input || form.elements.namedItem(input.getAttribute("name") ?? "")) continue;
    if (isTyped(input)) input.value = earlierAnswers.get(input.name) ?? input.value;
    questions.append(question);
    first ??= input;
  }
  reply.replaceChildren(content);
  (first instanceof HTMLElement ? first : reply).focus();
}

/** Shows the plan of a job without inputs as soon as its form appears. */
function startJob() {
  const form = document.querySelector("form[data-auto]");
  form?.removeAttribute("data-auto");
  // A plan can build images, which a link from another site must not cause.
  if (form instanceof HTMLFormElement && document.referrer.startsWith(`${location.origin}/`)) void submitJob(form);
}

let filterTimer = 0;

/** @param {HTMLFormElement} form */
function applyFilter(form) {
  clearTimeout(filterTimer);
  const url = new URL(location.href);
  url.search = new URLSearchParams([...fieldsOf(form)].filter(([, value]) => value)).toString();
  for (const { type, name, value } of form.querySelectorAll("input")) {
    if (type !== "datetime-local" || !value) continue;
    // The range includes its last minute.
    const time = new Date(value).getTime() + (name === "until" ? 59_999 : 0);
    url.searchParams.set(name, new Date(time).toJSON() ?? value);
  }
  byId("log")?.replaceChildren();
  readLine = "";
  history.replaceState(null, "", url);
  connect();
}

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!(form instanceof HTMLFormElement) || !form.matches("[action=action], [data-filter]")) return;
  event.preventDefault();
  if (form.matches("[data-filter]")) applyFilter(form);
  else if (form.matches("#job")) void submitJob(form);
  else void submitAction(form);
});

document.addEventListener("formdata", (event) => {
  if (closest(event, "[action=download], [action=sign-out]")) event.formData.set("key", sessionKey());
});

document.addEventListener("input", (event) => {
  mirrorInputs();
  // A plan is valid only for the values that it was made with, and answers only for their project.
  if (closest(event, "#job") && !closest(event, "#reply") && byId("confirm")) byId("reply")?.replaceChildren();
  if (closest(event, "#job [name=target], #job [name=source]")) withdrawQuestions();
  const form = closest(event, "form[data-filter]");
  if (!(form instanceof HTMLFormElement)) return;
  clearTimeout(filterTimer);
  // A period and exact times exclude each other.
  if (closest(event, "[name=last]")) form.since.value = form.until.value = "";
  if (closest(event, "[type=datetime-local]")) form.last.value = "";
  // Each search of logs makes the nodes read their files.
  filterTimer = setTimeout(applyFilter, byId("log") ? 400 : 150, form);
});

document.addEventListener("click", (event) => {
  const button = closest(event, "[data-open], [data-close], [data-copy]");
  if (!button) return;
  const { open, copy } = button.dataset;
  if (open !== undefined) {
    const dialog = byId(open);
    dialog?.querySelector("form")?.reset();
    mirrorInputs();
    if (dialog instanceof HTMLDialogElement) dialog.showModal();
    if (document.activeElement instanceof HTMLInputElement) document.activeElement.select();
  } else if (copy !== undefined) {
    const text = copy || (button.parentElement?.querySelector("code")?.textContent ?? "");
    void navigator.clipboard.writeText(text).then(() => {
      button.dataset.copied = "";
      setTimeout(() => delete button.dataset.copied, 1500);
    });
  } else {
    button.closest("dialog")?.close();
    button.closest("#notices > *")?.remove();
  }
});

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key !== "/" || closest(event, "input, textarea, dialog") || !(search instanceof HTMLInputElement)) return;
  event.preventDefault();
  search.select();
});

addEventListener("pagehide", disconnect);
addEventListener("pageshow", (event) => event.persisted && connect());
void storeKey().then(() => {
  document.addEventListener("visibilitychange", connect);
  connect();
});
