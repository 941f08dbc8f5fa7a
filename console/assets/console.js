// Progressive enhancement: auto-refresh, live search and keyboard shortcuts. Pages opt in with data attributes, and work without this script.
"use strict";
const $ = (what, from = document) => from.querySelector(what);
const $$ = (what, from = document) => [...from.querySelectorAll(what)];

// Preferences are cookies, so that the server renders the first paint correctly.
const prefer = (name, value) => {
  document.cookie = `${name}=${encodeURIComponent(value)}; Path=/; SameSite=Lax; Max-Age=31536000`;
};
const preferred = (name) => {
  const pair = document.cookie.split("; ").find((pair) => pair.startsWith(`${name}=`));
  return decodeURIComponent(pair?.slice(name.length + 1) ?? "");
};
// Reloads the page without resubmitting a form.
const again = () => location.replace(location.href.split("#")[0]);

const root = document.documentElement;
const themes = ["", "light", "dark"];
const paint = (theme) => {
  if (theme) root.dataset.theme = theme;
  else delete root.dataset.theme;
  const button = $("#theme");
  button.hidden = false;
  button.title = `Theme: ${theme || "system"}`;
  button.setAttribute("aria-label", button.title);
};
paint(preferred("theme"));
$("#theme").addEventListener("click", () => {
  const theme = themes[(themes.indexOf(preferred("theme")) + 1) % themes.length];
  prefer("theme", theme);
  paint(theme);
});

if (!preferred("zone")) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  prefer("zone", zone);
  if (preferred("zone") && zone !== root.dataset.zone) again();
}

// A form keeps its idempotency key until a response arrives, so resubmitting is safe. Then it gets a new key:
// a user who goes back and presses "Back up now" again wants a new backup.
const keep = (name, value) => {
  try {
    if (value) sessionStorage.setItem(name, value);
    return sessionStorage.getItem(name);
  } catch {
    return null; // Session storage is unavailable.
  }
};
const newKey = () => [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
const renew = () => {
  for (const field of $$("[name=key]")) if (field.value === keep("answered")) field.value = newKey();
};
const isAnswer = performance.getEntriesByType("navigation")[0]?.type !== "back_forward" && !$("[data-unclear], [data-away]");
if (isAnswer) keep("answered", keep("sent"));
addEventListener("pageshow", renew);
document.addEventListener("submit", (event) => keep("sent", event.target.elements.key?.value));

// Shows the fields and enables the buttons that a form's choices call for.
const follow = () => {
  for (const form of $$("form")) {
    for (const part of $$("[data-if]", form)) {
      // An outer part may have just enabled the field on which this one depends.
      const chosen = new FormData(form);
      const isWanted = part.dataset.if.split(" ").some((choice) => {
        const [name, value] = choice.split("=");
        return chosen.getAll(name).includes(value);
      });
      part.hidden = !isWanted;
      // Disable hidden fields, so that they are neither submitted nor validated.
      if (part.matches("fieldset")) part.disabled = !isWanted;
    }
    const sure = $$("[data-sure]", form).find((input) => !input.closest("[hidden]"));
    if (!$("[data-sure]", form)) continue;
    for (const button of form.elements) {
      if (button.type === "submit") button.disabled = Boolean(sure) && sure.value.trim() !== sure.dataset.sure;
    }
  }
  const rows = $$("table[data-rows] tbody input[type=checkbox]");
  const ticked = rows.filter((box) => box.checked).length;
  for (const bar of $$(".bulk")) {
    bar.hidden = ticked === 0;
    for (const count of $$("[data-count]", bar)) count.textContent = ticked;
  }
  for (const all of $$("[data-all]")) {
    all.checked = ticked > 0 && ticked === rows.length;
    all.indeterminate = ticked > 0 && ticked < rows.length;
  }
};

// Replaces page fragments with those of a newer response.
const exchange = (page, isBusy) => {
  for (const part of $$("[data-part]:not([data-part=plan])")) {
    const next = $(`[data-part="${part.dataset.part}"]`, page);
    if (next && !isBusy(part)) part.replaceWith(next);
  }
  follow();
};
const hasFocus = (part) => part.contains(document.activeElement);
const isChanged = (field) =>
  /checkbox|radio/.test(field.type) ? field.checked !== field.defaultChecked : field.value !== field.defaultValue;
// Never replace a fragment that the user is reading, selecting or editing.
const isInUse = (part) =>
  hasFocus(part) ||
  part.matches(":active") ||
  (!getSelection().isCollapsed && getSelection().containsNode(part, true)) ||
  Boolean($("details[open]", part)) ||
  $$("input, textarea", part).some(isChanged);

const get = async (address, signal, body) => {
  try {
    const answer = await fetch(address, { signal, body, method: body ? "POST" : "GET" });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    return { page, status: answer.status, path: new URL(answer.url).pathname };
  } catch {
    return { status: 503 };
  }
};

// Shows a connection problem, with an optional link. Form input is preserved.
let lostSince = "";
const tell = (text, to) => {
  const note = $("#lost");
  $("#live")?.classList.toggle("off", text !== "");
  if (note.textContent === text) return;
  note.hidden = text === "";
  note.replaceChildren(text);
  if (to) {
    const link = document.createElement("a");
    link.href = to;
    link.textContent = text;
    note.replaceChildren(link);
  }
};
const look = async () => {
  // Do not auto-refresh pages whose reads are audited, or would only load a worker.
  if ($("[data-still]")) return;
  const address = location.href.split("#")[0];
  const found = await get(address, AbortSignal.timeout(15000));
  // The user searched meanwhile.
  if (address !== location.href.split("#")[0]) return;
  if (found.status === 503) {
    lostSince ||= new Date().toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
    return tell(`Connection lost at ${lostSince}. This page shows the last known state, and keeps retrying.`);
  }
  lostSince = "";
  if (found.status === 401) return tell("Your session has ended. Open the link that `tresor console` has printed.");
  if (found.path === "/sign-in" && location.pathname !== "/sign-in") {
    return tell("Your session has ended. Sign in again", `/sign-in?to=${encodeURIComponent(address.slice(location.origin.length))}`);
  }
  tell("");
  if ($("[data-away]") && found.status === 200) return again();
  // Only a preview knows the right contents of some fragments.
  exchange(found.page, (part) => "fromPlan" in part.dataset || isInUse(part));
};
const pause = 1000 * ($("[data-every]")?.dataset.every ?? 5);
const watch = async () => {
  if (!document.hidden) await look();
  setTimeout(watch, pause);
};
if ($("#live") || $("[data-away]")) {
  setTimeout(watch, pause);
  document.addEventListener("visibilitychange", () => document.hidden || look());
}

// Debounces live search and plans. An older response never replaces a newer one.
const runs = new WeakMap();
const ask = (form, wait, address, show, body) => {
  const last = runs.get(form);
  clearTimeout(last?.timer);
  last?.stop.abort();
  const stop = new AbortController();
  const run = async () => {
    form.setAttribute("aria-busy", "true");
    const found = await get(address, stop.signal, body);
    // Do not move a button while the user presses it.
    while (form.matches(":active")) await new Promise((go) => setTimeout(go, 50));
    if (stop.signal.aborted) return;
    form.removeAttribute("aria-busy");
    show(found);
  };
  runs.set(form, { stop, timer: setTimeout(run, wait) });
};
const query = (form) => {
  const fields = [...new FormData(form)].filter(([name, value]) => value !== "" && name !== "key");
  return new URLSearchParams(fields).toString();
};
// A preview is sent as a POST, so that no field enters a URL or a log. It needs no password.
const plan = (form, wait) => {
  const part = $("[data-part=plan]");
  const secrets = ["key", ...$$("input[type=password]", form).map((field) => field.name)];
  const fields = new URLSearchParams([...new FormData(form)].filter(([name]) => !secrets.includes(name)));
  const show = ({ page, status, path }) => {
    part.removeAttribute("aria-busy");
    // Keep the last plan, whose button still works.
    if (status === 503 || status === 401 || path === "/sign-in") {
      look();
      if (status === 503) plan(form, pause);
      return;
    }
    // An error page replaces the plan.
    const found = $("[data-part=plan]", page) ?? $("main", page);
    const wasOpen = $("details.commands", part)?.open;
    if (found) part.replaceChildren(...found.childNodes);
    if (wasOpen) $("details.commands", part)?.setAttribute("open", "");
    // The response may update other fragments, too.
    exchange(page, hasFocus);
  };
  part.setAttribute("aria-busy", "true");
  ask(form, wait, `${form.dataset.plan}?preview`, show, fields);
};
for (const form of $$("form[data-plan-now]")) plan(form, 0);
// The user may have supplied in another tab what the preview has missed.
for (const form of $$("form[data-plan-on-return]")) addEventListener("focus", () => plan(form, 0));
document.addEventListener("input", (event) => {
  const form = event.target.form;
  if (event.target.matches("[data-all]")) {
    for (const box of $$("tbody input[type=checkbox]", event.target.closest("table"))) box.checked = event.target.checked;
  }
  follow();
  if (form?.matches("[data-search]")) {
    const address = `${new URL(form.action).pathname}?${query(form)}`;
    ask(form, 150, address, ({ page, status }) => {
      if (status !== 200) return look();
      history.replaceState(null, "", address);
      exchange(page, hasFocus);
    });
  }
  if (form?.matches("[data-plan]") && !event.target.matches("[data-sure]")) plan(form, 250);
});
// Some forms wait for a worker. Their button says so, and a second click would only repeat the request.
document.addEventListener("submit", ({ submitter }) => {
  if (!submitter?.dataset.waiting) return;
  const text = submitter.textContent;
  submitter.textContent = submitter.dataset.waiting;
  submitter.setAttribute("aria-disabled", "true");
  addEventListener("pageshow", () => {
    submitter.textContent = text;
    submitter.removeAttribute("aria-disabled");
  });
});
// The browser cannot point at an invalid field in a closed fold.
document.addEventListener("invalid", (event) => event.target.closest("details")?.setAttribute("open", ""), true);
for (const button of $$("[data-print]")) {
  button.hidden = false;
  button.addEventListener("click", () => print());
}
document.addEventListener("reset", () => setTimeout(follow));

document.addEventListener("click", async (event) => {
  const button = event.target.closest("[data-copy]");
  if (!button) return;
  const text = $("code", button.parentElement);
  try {
    await navigator.clipboard.writeText(text.textContent);
    button.textContent = "Copied";
  } catch {
    // The browser denies clipboard access, so select the text for manual copying.
    getSelection().selectAllChildren(text);
  }
});

// Keyboard shortcuts: never while typing, and never with a modifier.
const help = $("#help");
const letters = $("#letters");
letters.checked = preferred("letters") !== "off";
letters.addEventListener("change", () => prefer("letters", letters.checked ? "on" : "off"));
$("#shortcuts").addEventListener("click", (event) => {
  event.preventDefault();
  help.showModal();
});
const move = (by) => {
  const links = $$("table[data-rows] tbody th a");
  const at = links.indexOf($("th a", document.activeElement.closest("tr") ?? document.createElement("tr")));
  links[Math.min(Math.max(at + by, 0), links.length - 1)]?.focus();
};
const places = { o: "/", i: "/items", j: "/jobs" };
let went = 0;
document.addEventListener("keydown", (event) => {
  const isTyping = event.target.closest("input:not([type=checkbox], [type=radio]), select, textarea, dialog");
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey || !letters.checked) return;
  const row = document.activeElement.closest("tbody tr");
  const goes = Date.now() - went < 1200 && places[event.key];
  went = event.key === "g" ? Date.now() : 0;
  if (goes) location.href = goes;
  else if (event.key === "/") {
    event.preventDefault();
    ($("form[data-search] input[type=search]") ?? $("#find"))?.focus();
  } else if (event.key === "?") help.showModal();
  else if (event.key === "j") move(1);
  else if (event.key === "k") move(-1);
  else if (event.key === "x") row && $("input[type=checkbox]", row)?.click();
  else if (event.key === "r") $('a[href^="/restore"]', row ?? document)?.click();
});

follow();
