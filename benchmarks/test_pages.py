"""Tests of the tables and the chart."""

import unittest
from pathlib import Path
from xml.etree import ElementTree

import chart
import pages


class Pages(unittest.TestCase):
    def test_numbers_keep_their_significant_digits(self):
        values = [0, 0.04567, 0.996, 2.04, 9.96, 63.4, 99.96, 11_349, 1_114_000]
        expected = ["0", "0.046", "1.0", "2.0", "10", "63", "100", "11,300", "1,110,000"]
        self.assertEqual([pages.number(value) for value in values], expected)

    def test_a_cell_has_the_median_of_each_value_and_a_missing_one_is_empty(self):
        table = pages.Table("ms")
        for sample in [(1, 90), (8, 20), (2, 30)]:
            table.add("feed", "A", *sample)
        table.add("search", "B", 5)
        self.assertEqual(table.markdown(), "| ms | A | B |\n|---|---|---|\n| feed | 2.0 / 30 | |\n| search | | 5.0 |")

    def test_the_chart_labels_tuned_rates_and_compares_one_language_on_one_database(self):
        table = pages.Table()
        table.add("A, Node, PostgreSQL", "defaults", 1200)
        table.add("B, Node, PostgreSQL", "tuned", 7)
        table.add("A, Node, SQLite", "defaults", 8)
        table.add("A, Python, PostgreSQL", "defaults", 9)
        figures = pages.read_table(f"<!-- x -->\n{table.markdown()}\n<!-- end -->\n| other |", "x")
        self.assertEqual(chart.job_bars(figures, "Node"), {"A": 1200, "B, tuned": 7})

    def test_the_chart_shows_the_published_figures(self):
        root = Path(__file__).parent.parent
        self.assertEqual((root / pages.CHART).read_text(), chart.draw(root))

    def test_only_the_named_block_is_replaced(self):
        page = "a <!-- x -->old<!-- end --> b <!-- y -->kept<!-- end -->"
        once = pages.replace_block(page, "x", r"\1")
        self.assertEqual(once, "a <!-- x -->\n\n\\1\n\n<!-- end --> b <!-- y -->kept<!-- end -->")
        self.assertEqual(pages.replace_block(once, "x", r"\1"), once)

    def test_a_block_without_its_end_swallows_no_prose(self):
        for page in ["no block", "<!-- x --> prose <!-- y --><!-- end -->"]:
            with self.assertRaisesRegex(SystemExit, "has no block"):
                pages.replace_block(page, "x", "new")

    def test_bars_are_in_proportion_and_names_stay_text(self):
        svg = ElementTree.fromstring(pages.chart({"a & b": {"Esker": 40, "<peer>": 10}}))
        self.assertEqual([bar.get("width") for bar in svg.findall("{*}rect")[1:]], ["200", "50"])
        self.assertEqual([text.text for text in svg.findall("{*}text")], ["a & b", "Esker", "40", "<peer>", "10"])

    def test_the_page_is_short(self):
        for path in (pages.PAGE, pages.RELAY_PAGE):
            page = Path(__file__).parent.parent / path
            self.assertLess(page.stat().st_size, pages.MAX_PAGE_BYTES)
