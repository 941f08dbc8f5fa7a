// Checks the dashboards with Grafana's own libraries: their schema, and what their panels display.
const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");

const { JSDOM } = require("jsdom");
const ts = require("typescript");

// The library expects a browser.
const { window } = new JSDOM("", { url: "http://localhost/" });
Object.assign(globalThis, { window, document: window.document });
globalThis.navigator ??= window.navigator;
const data = require("@grafana/data");

const folder = path.join(__dirname, "../../deploy/grafana/dashboards");
const boards = fs.readdirSync(folder).map((name) => JSON.parse(fs.readFileSync(path.join(folder, name))));
const panels = boards.flatMap((board) => board.panels);
const theme = data.createTheme();
const settings = ["unit", "mappings", "thresholds", "color", "displayName", "min", "max"];
const fieldConfigRegistry = new data.FieldConfigOptionsRegistry(() =>
  settings.map((id) => ({ id, name: id, path: id, process: data.identityOverrideProcessor, shouldApply: () => true })),
);
const common = (panel) => ({ theme, fieldConfig: panel.fieldConfig, replaceVariables: (text) => text });

function frames(panel, fields) {
  return data.applyFieldOverrides({ ...common(panel), fieldConfigRegistry, data: [data.toDataFrame({ fields })] });
}

function tile(panel, fields) {
  const options = { ...common(panel), reduceOptions: panel.options.reduceOptions };
  return data.getFieldDisplayValues({ ...options, data: fields ? frames(panel, fields) : [] })[0];
}

function checkDisplays() {
  const value = (number) => ({ name: "Value", type: "number", values: [number] });
  const sinceEpoch = value(57 * 365 * 86400);
  for (const panel of panels.filter(({ type }) => ["stat", "gauge", "bargauge"].includes(type))) {
    const { text, color } = tile(panel).display;
    assert.deepEqual([text, color], ["No data", "#808080"], panel.title);
    assert.doesNotMatch(panel.targets[0].expr, /vector\(/, `${panel.title} invents a value`);
    if (panel.targets[0].expr.includes("time() -")) {
      assert.equal(tile(panel, [sinceEpoch]).display.text, "never", panel.title);
    }
    if (panel.type === "bargauge") {
      assert.ok(tile(panel, [value(1)]).field.displayName, `a single bar of ${panel.title} has no name`);
    }
  }
  for (const panel of panels.filter(({ type }) => type === "table")) {
    const [item, age] = frames(panel, [{ name: "item", type: "string", values: ["100"] }, sinceEpoch])[0].fields;
    const shown = (field, cell) => data.formattedValueToString(field.display(cell));
    assert.deepEqual([shown(item, "100"), shown(item, "20000")], ["100", "20000"], panel.title);
    if (panel.title === "VMs that are not safe") {
      assert.deepEqual([shown(age, sinceEpoch.values[0]), shown(age, 7200)], ["never", "2 hours"]);
    }
  }
  for (const variable of boards.flatMap((board) => board.templating.list).filter(({ hide }) => hide === 2)) {
    assert.ok(variable.skipUrlSync, `links would carry the hidden variable ${variable.name}`);
  }
}

// The package has the schema as types, so the compiler checks each dashboard as a literal.
function checkSchema() {
  const literal = (board) =>
    // JSON has no -Infinity, so Grafana saves the first threshold's value as null.
    JSON.stringify(board, (key, value) => (key === "value" && value === null ? 0 : value), 1);
  const source = `import type { Dashboard } from "@grafana/schema";
    type Json<T> = T extends string ? \`\${T}\` : T extends object ? { [K in keyof T]: Json<T[K]> } : T;
    export const boards: Json<Dashboard>[] = [${boards.map(literal)}];`;
  const file = path.join(process.env.NODE_PATH, "../dashboards.ts");
  const options = { strict: true, noEmit: true, skipLibCheck: true, types: [], lib: ["lib.es2022.d.ts"] };
  const host = ts.createCompilerHost(options);
  host.readFile = (name) => (name === file ? source : ts.sys.readFile(name));
  const errors = ts.getPreEmitDiagnostics(ts.createProgram([file], options, host));
  assert.deepEqual([...new Set(errors.map((error) => ts.flattenDiagnosticMessageText(error.messageText, "\n")))], []);
}

checkDisplays();
checkSchema();
console.log(`${boards.length} dashboards with ${panels.length} panels pass`);
