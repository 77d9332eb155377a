"""Tests key_level with the table that all four clients share."""

import unittest
from pathlib import Path

import chorale

TABLE = Path(__file__).parents[2] / "testdata/key-levels.tsv"


class KeyLevel(unittest.TestCase):
    def test_table(self) -> None:
        rows = [line.split("\t") for line in TABLE.read_text("utf-8").split("\n") if line and line[0] != "#"]
        self.assertTrue(rows)
        for name, digits, level in rows:
            key = None if digits == "null" else bytes.fromhex(digits)
            self.assertEqual(chorale.key_level(key), level, name)
            if key is not None:
                self.assertEqual(chorale.key_level(key.decode(errors="surrogateescape")), level, name)

    def test_invalid_keys(self) -> None:
        for key in (7, [7], "\ud83d"):
            self.assertRaises(chorale.InvalidError, chorale.key_level, key)
