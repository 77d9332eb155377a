// Formats TypeScript with the formatter of its compiler, which editors use too. It fixes indentation and spaces.
// It doesn't wrap lines, so it only reports those that are too long.
//
// Usage: node format.mjs PATH_OF_TSC --check|--write FILE...

import {readFileSync, realpathSync, writeFileSync} from "node:fs";
import {createRequire} from "node:module";

const [compiler, mode, ...files] = process.argv.slice(2);
const ts = createRequire(realpathSync(compiler))("../lib/typescript.js");

const maxColumns = 120;
const settings = {
  ...ts.getDefaultFormatCodeSettings("\n"),
  indentSize: 2,
  tabSize: 2,
  insertSpaceAfterOpeningAndBeforeClosingEmptyBraces: false,
  insertSpaceAfterOpeningAndBeforeClosingNonemptyBraces: false,
};

function format(file, text) {
  const host = {
    getCompilationSettings: () => ({}),
    getCurrentDirectory: () => ".",
    getScriptVersion: () => "1",
    getScriptSnapshot: () => ts.ScriptSnapshot.fromString(text),
  };
  const service = ts.createLanguageService(host, undefined, ts.LanguageServiceMode.Syntactic);

  // The last edit comes first, so that the offsets of the others stay valid.
  let formatted = text;
  for (const {span, newText} of service.getFormattingEditsForDocument(file, settings).reverse()) {
    formatted = formatted.slice(0, span.start) + newText + formatted.slice(span.start + span.length);
  }
  return formatted;
}

function report(file, lineIndex, problem) {
  console.error(`${file}:${lineIndex + 1}: ${problem}`);
  process.exitCode = 1;
}

for (const file of files) {
  const text = readFileSync(file, "utf8");
  const formatted = format(file, text);
  const lines = formatted.split("\n");

  if (formatted !== text && mode === "--write") {
    writeFileSync(file, formatted);
  } else if (formatted !== text) {
    const firstChange = text.split("\n").findIndex((line, i) => line !== lines[i]);
    report(file, firstChange, "the line isn't formatted: run make format");
  }

  for (const [i, line] of lines.entries()) {
    if (line.length > maxColumns) report(file, i, `the line has more than ${maxColumns} columns: wrap it`);
  }
}
