({
  // The last group whose legend begins with this text, or the whole page.
  scope(legend) {
    const groups = [...document.querySelectorAll("fieldset")];
    const title = (group) => group.querySelector(":scope > legend")?.textContent.trim().toLowerCase();
    return legend ? groups.findLast((group) => title(group)?.startsWith(legend.toLowerCase())) : document;
  },
  // What is called so: a link, a button, or whatever else answers to a click. The exact name comes before one that only has it.
  named(text, legend) {
    const name = (one) => (one.getAttribute("aria-label") ?? one.innerText).trim().replace(/\s+/g, " ");
    const isSeen = (one) => one.checkVisibility({ visibilityProperty: true }) && one.getClientRects().length > 0;
    const all = [...(this.scope(legend)?.querySelectorAll("a, button, summary, label, [type=checkbox][aria-label]") ?? [])].filter(isSeen);
    return all.find((one) => name(one) === text) ?? all.find((one) => name(one).includes(text));
  },
  // Where a person would click on it. Nothing as long as the page is not complete, it is off or about to change, or something lies over it.
  place(text, legend) {
    if (document.readyState !== "complete") return null;
    const found = this.named(text, legend);
    if (!found || found.disabled || found.closest("[aria-busy=true]")) return null;
    found.scrollIntoView({ block: "center", behavior: "instant" });
    const box = found.getClientRects()[0];
    const [x, y] = [box.x + box.width / 2, box.y + box.height / 2];
    const top = document.elementFromPoint(x, y);
    return top && (found.contains(top) || top.contains(found)) ? [x, y] : null;
  },
  // The visible field with this label, ready for typing. The exact label comes before one that only has it.
  field(label, legend) {
    if (document.readyState !== "complete") return false;
    const fields = [...(this.scope(legend)?.querySelectorAll("input, select, textarea") ?? [])].filter((field) => field.checkVisibility());
    const title = (one) => (one.matches(".field") ? one.firstElementChild : one).textContent.trim().replace(/\s+/g, " ");
    const names = (field) => [...(field.labels ?? [])].map(title).concat(field.getAttribute("aria-label") ?? []);
    const found = fields.find((field) => names(field).includes(label)) ?? fields.find((field) => names(field).some((name) => name.includes(label)));
    if (!found || found.disabled) return false;
    found.focus();
    found.select?.();
    return document.activeElement === found;
  },
  choose(option) {
    const list = document.activeElement;
    const wanted = [...list.options].find((one) => one.textContent.includes(option));
    if (!wanted) return false;
    list.value = wanted.value;
    list.dispatchEvent(new Event("input", { bubbles: true }));
    list.dispatchEvent(new Event("change", { bubbles: true }));
    return true;
  },
  // What keeps somebody from using this page, by the rules of WCAG 2.2 AA. `axe` is there by now.
  async faults() {
    const rules = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"];
    const found = await axe.run(document, { runOnly: rules, resultTypes: ["violations"] });
    // The script and the links find their targets by id.
    const ids = [...document.querySelectorAll("[id]")].map((one) => one.id);
    const twice = ids.filter((id, index) => ids.indexOf(id) !== index).map((id) => `two elements have the id ${id}`);
    return found.violations.flatMap((fault) => fault.nodes.map((node) => `${fault.id}: ${node.failureSummary} ${node.html}`)).concat(twice);
  },
})
