// Tests keyLevel with the table that all four clients share.

import assert from "node:assert/strict";
import {readFileSync} from "node:fs";
import {test} from "node:test";
import {InvalidError, keyLevel} from "chorale";

test("the table", () => {
  const lines = readFileSync("key-levels.tsv", "utf8").split("\n").filter((line) => line && !line.startsWith("#"));
  assert.ok(lines.length > 0);
  for (const line of lines) {
    const [name, digits, level] = line.split("\t");
    const key = digits === "null" ? null : Buffer.from(digits, "hex");
    assert.equal(keyLevel(key), level, name);
    if (key && Buffer.from(key.toString()).equals(key)) assert.equal(keyLevel(key.toString()), level, name);
  }
});

test("invalid keys", () => {
  for (const key of [undefined, 7, [7], "\ud83d"]) assert.throws(() => keyLevel(key), InvalidError);
});
