// Relays the input and the screen of a shell. The server sends this file and page.js as one script.

/** Keeps a paste below the server's message limit, even if every character is escaped. */
const MAX_PASTE = 32_768;

/**
 * Returns the height of a row, and the rows and columns that fit.
 * @param {HTMLElement} screen
 */
function measure(screen) {
  const row = screen.appendChild(document.createElement("div"));
  const text = row.appendChild(document.createElement("span"));
  text.textContent = "M".repeat(100);
  const height = row.getBoundingClientRect().height;
  const width = text.getBoundingClientRect().width / 100;
  row.remove();
  return { height, rows: Math.floor(screen.clientHeight / height), columns: Math.floor(screen.clientWidth / width) };
}

/**
 * Whether the terminal handles a key itself. Plain text arrives as input events, so that input methods and touch keyboards work.
 * @param {KeyboardEvent} event
 */
function isTerminalKey(event) {
  const { key, ctrlKey, altKey, shiftKey } = event;
  if (event.isComposing || event.metaKey || event.getModifierState("AltGraph")) return false;
  if (key.length > 1) {
    return /^(Arrow.*|Page.*|F\d|F10|Home|End|Delete|Enter|Tab|Escape|Backspace)$/.test(key) || (key === "Insert" && !shiftKey);
  }
  // The browser copies and pastes. On macOS, the Option key types characters.
  if (ctrlKey) return !shiftKey && !altKey && key !== "v";
  return altKey && !navigator.userAgent.includes("Mac");
}

/** @param {HTMLElement} terminal @param {HTMLElement} screen @param {HTMLTextAreaElement} keys */
function openShell(terminal, screen, keys) {
  let size = measure(screen);
  const url = new URL(`terminal${location.search}&rows=${size.rows}&columns=${size.columns}`, location.href);
  url.searchParams.set("key", sessionKey());
  url.protocol = url.protocol.replace("http", "ws");
  const socket = new WebSocket(url);
  /** @param {object} input */
  const send = (input) => socket.readyState === WebSocket.OPEN && socket.send(JSON.stringify(input));
  const resize = () => {
    size = measure(screen);
    send({ resize: [size.rows, size.columns] });
  };
  terminal.dataset.state = "connecting";
  socket.addEventListener("open", () => {
    terminal.dataset.state = "open";
    new ResizeObserver(resize).observe(screen);
    keys.focus();
  });
  // The last update has the earlier lines too, so the browser can scroll without the server.
  socket.addEventListener("close", () => {
    terminal.dataset.state = "closed";
    screen.scrollTop = screen.scrollHeight;
  });
  socket.addEventListener("message", (event) => {
    /** @type {{height: number, rows: [number, string][]}} */
    const { height, rows } = JSON.parse(event.data);
    while (screen.childElementCount > height) screen.lastElementChild?.remove();
    while (screen.childElementCount < height) screen.append(document.createElement("div"));
    for (const [index, html] of rows) screen.children[index].replaceChildren(parse(html));
  });

  /** @param {string} name @param {{control?: boolean, alt?: boolean, shift?: boolean}} modifiers */
  const press = (name, modifiers) => {
    const pages = modifiers.shift && name.startsWith("Page") ? (name === "PageUp" ? 1 : -1) : 0;
    send(pages ? { scroll: pages * (size.rows - 1) } : { key: { name, ...modifiers } });
  };
  keys.addEventListener("keydown", (event) => {
    if (socket.readyState !== WebSocket.OPEN || !isTerminalKey(event)) return;
    event.preventDefault();
    if (event.key === "Escape" && event.shiftKey) keys.blur();
    else press(event.key, { control: event.ctrlKey, alt: event.altKey, shift: event.shiftKey });
  });
  /** @param {"text" | "paste"} kind @param {string} text */
  const sendText = (kind, text) => {
    // Splits between code points, because half of a surrogate pair is not valid in a message.
    for (const part of text.match(new RegExp(`.{1,${MAX_PASTE}}`, "gsu")) ?? []) send({ [kind]: part });
  };
  const sendTyped = () => {
    sendText("text", keys.value);
    keys.value = "";
    keys.classList.remove("composing");
  };
  keys.addEventListener("compositionstart", () => keys.classList.add("composing"));
  keys.addEventListener("input", (event) => (event instanceof InputEvent && event.isComposing) || sendTyped());
  keys.addEventListener("compositionend", sendTyped);
  keys.addEventListener("paste", (event) => {
    event.preventDefault();
    sendText("paste", event.clipboardData?.getData("text/plain") ?? "");
  });
  // Focusing the input would clear a selection before it can be copied.
  screen.addEventListener("click", () => getSelection()?.isCollapsed !== false && keys.focus());
  document.addEventListener("click", (event) => {
    const parts = closest(event, "[data-key]")?.dataset.key?.split("+");
    if (!parts) return;
    press(parts[parts.length - 1], { control: parts.includes("Control"), shift: parts.includes("Shift") });
    keys.focus();
  });
  let [scrolled, touchedAt] = [0, 0];
  /** @param {Event} event @param {number} distance In rows, toward the earlier lines. */
  const scroll = (event, distance) => {
    if (socket.readyState !== WebSocket.OPEN) return;
    event.preventDefault();
    scrolled += distance;
    const rows = Math.trunc(scrolled);
    scrolled -= rows;
    if (rows) send({ scroll: rows });
  };
  screen.addEventListener("wheel", (event) => {
    scroll(event, -event.deltaY / (event.deltaMode === WheelEvent.DOM_DELTA_PIXEL ? size.height : 1));
  });
  // Touch events would end with the row under the finger, which each update replaces.
  screen.addEventListener("pointermove", (event) => {
    if (event.pointerType !== "touch" || !event.isPrimary) return;
    screen.setPointerCapture(event.pointerId);
    scroll(event, (event.clientY - touchedAt) / size.height);
    touchedAt = event.clientY;
  });
  screen.addEventListener("pointerdown", (event) => event.isPrimary && (touchedAt = event.clientY));
}

let hasShell = false;

/** Opens the shell when its view first appears. */
function startShell() {
  const [terminal, screen, keys] = ["terminal", "screen", "keys"].map(byId);
  if (hasShell || !terminal || !screen || !(keys instanceof HTMLTextAreaElement)) return;
  hasShell = true;
  openShell(terminal, screen, keys);
}
