"""Excel workbooks as people and programs save them. A sheet loads exactly, or is refused with its cause."""

import gzip
from datetime import date, datetime, time
from decimal import Decimal

import pytest

from lakehouse.cli import environment, nilas
from lakehouse.client import put, target
from lakehouse.uploads import Table
from lakehouse.workbooks import Cell, Sheet, archive, workbook

PLAIN = [["item", "n"], ["pen", 1], ["ink", 2]]
DAY = "dd/mm/yyyy"
at = datetime.fromisoformat
# Each column's two cells, and the values that they become.
COLUMNS = {
    "id": ([1, 2], [1, 2]),
    "text": (['a,"b"\nc\\n', " Åsa\\"], ['a,"b"\nc\\n', " Åsa\\"]),
    "price": ([Cell(0.1 + 0.2, formula="0.1+0.2"), Cell(1.234, "0%")], [Decimal("0.3"), Decimal("1.234")]),
    "ratio": ([1 / 3, 1e-20], [1 / 3, 1e-20]),
    "paid": ([True, None], [True, None]),
    "day": ([Cell(45322, DAY), Cell(59, DAY)], [date(2024, 1, 31), date(1900, 2, 28)]),
    "typed_day": (["25.03.2024", Cell(-1, DAY)], [date(2024, 3, 25), date(1899, 12, 29)]),
    "seen": ([Cell(45322.5625, DAY), Cell(45322.9999999999, "d/m/yy h:mm")], [at("2024-01-31 13:30"), at("2024-02-01")]),
    "opens": ([Cell(0.018055555555555554, "h:mm"), Cell(0, "[$-F400]h:mm:ss")], [time(0, 26), time(0)]),
    "took": ([Cell(1.5, "[h]:mm"), Cell(0.25, "[h]:mm")], ["36:00:00", "06:00:00"]),
    "zip": ([Cell(501, "00000"), Cell(12345, "000\\-0000")], ["00501", "001-2345"]),
    "code": (["1.10", "1,234"], ["1.10", "1,234"]),
    "blank": ([Cell(formula="T(1)", kind="str"), 5], [None, 5]),
    "lookup": ([Cell("#N/A", kind="e"), 5], ["#N/A", "5"]),
    "no_day": ([Cell(60, DAY), Cell(61, DAY)], ["60", "1900-03-01"]),
    "region": (["north", None], ["north", None]),
}


@pytest.fixture(scope="module")
def namespace(query):
    return query.namespace()


@pytest.fixture
def table(query, namespace):
    return Table(query, namespace)


def test_cells_keep_their_meaning_below_a_title(table):
    first, second = zip(*(cells for cells, _ in COLUMNS.values()), strict=True)
    rows = [[None, *row] for row in (["Orders"], [], COLUMNS, first, [], second)]
    body = workbook(Sheet([], "Empty"), Sheet(PLAIN, "Lists", "hidden"), Sheet(rows, "Orders", merged=["B1:D1", "Q4:Q6"]))
    detected = table.load(body)["detected"]
    assert table.arrow().to_pydict() == {name: values for name, (_, values) in COLUMNS.items()}
    assert (detected["format"], detected["sheet"], detected["header_line"]) == ("xlsx", "Orders", 3)
    for part in ['"Lists"', "Q4:Q6", "from O4 on: errors", "from P4 on", "stored as text"]:
        assert any(part in note for note in detected["notes"]), part


def test_an_append_reads_the_1904_system_and_errors_name_the_row_of_the_sheet(table):
    table.query.sql(f"CREATE TABLE {table.name} (day DATE, note VARCHAR, n INT)")
    rows = [["Day", "Note", "N"], [Cell(43860, DAY), "a\nb", "7"], [Cell(0, DAY), None, Cell("#N/A", kind="e")]]
    body = workbook(rows, settings='<workbookPr date1904="1"/>')
    assert 'line 3, column "n": "#N/A"' in table.refusal(body).message
    assert "not a number" in table.refusal(workbook([["n"], ["1,234"]])).message
    table.load(gzip.compress(body), null="#N/A")
    assert table.rows() == [(date(1904, 1, 1), None, None), (date(2024, 1, 31), "a\nb", 7)]


def test_doubtful_and_damaged_workbooks_are_refused_with_their_cause(table):
    plain = workbook(PLAIN)
    wrong_checksum = plain.replace(plain[14:18], b"\1\2\3\4")
    for body, options, cause in [
        (workbook(Sheet(PLAIN, "May"), Sheet(PLAIN, "June")), {}, '"May", "June"; choose one'),
        (plain, {"sheet": "2"}, 'only "Sheet1"'),
        (plain, {"range": "B2:A1"}, "option range"),
        (plain, {"delimiter": ";"}, "does not apply"),
        (plain, {"format": "csv"}, "format=xlsx"),
        ("a\n1\n", {"sheet": "1"}, "does not apply to a CSV"),
        ("a\n1\n", {"format": "xlsx"}, "not an Excel workbook"),
        (workbook([]), {}, "empty"),
        (workbook([*PLAIN, ["Total", 3]]), {}, "row of totals"),
        (workbook([*PLAIN, ["x", Cell(formula="1+1")]]), {}, "B4 has no stored result"),
        (workbook([*PLAIN, ["x", Cell(0, formula="1+1")]], settings='<calcPr fullCalcOnLoad="1"/>'), {}, "B4 has no stored result"),
        (workbook([*PLAIN, [Cell(1, place="B3")]]), {}, "B3 is out of place"),
        (plain[:-30], {}, "truncated"),
        (wrong_checksum, {}, "damaged"),
        (archive({"orders.csv": "a\n1\n"}), {}, "unpack it"),
        (archive({"xl/workbook.bin": ""}), {}, ".xlsb"),
        (archive({"mimetype": "", "content.xml": ""}), {}, ".ods"),
        (b"\xd0\xcf\x11\xe0" + bytes(600), {}, "(.xls)"),
    ]:
        assert cause in table.refusal(body, **options).message, cause
    assert not table.exists()


def test_a_small_workbook_cannot_take_unlimited_disk_or_memory(query, namespace):
    with query.start({"query.upload_bytes": "1MiB", "query.query_memory_bytes": "3MiB"}) as limited:
        table = Table(limited, namespace)
        for body, cause in [
            (workbook(PLAIN, parts={"xl/styles.xml": " " * (2 << 20)}), "unpacked workbook is larger"),
            (workbook([["x" * 30_000]] * 40), "text of the sheet is larger"),
            (workbook(PLAIN, parts={"xl/styles.xml": "<xf/>" * 200_000}), "query.query_memory_bytes"),
        ]:
            error = table.refusal(body)
            assert (error.kind, cause in error.message) == ("limit_exceeded", True), error
        assert table.load(workbook([*PLAIN, [Cell(9, place="XFD2000")]]))["rows"] == 3


@pytest.mark.usefixtures("needs_node")
def test_the_command_and_sql_choose_a_sheet_and_its_cells(query, namespace, table, tmp_path):
    body = workbook(Sheet([["Read me"]], "Notes"), Sheet([*PLAIN, ["Total", 3]], "Q1 & Q2"))
    (path := tmp_path / "report.xlsx").write_bytes(body)
    env = environment(query.node.endpoint, NILAS_SQL_ENDPOINT=query.url)
    assert "option --sheet" in nilas("ingest", "--create", table.name, str(path), env=env, status=2).stderr
    for name in "ab":
        put(query.node.endpoint, f"{namespace}/{name}.xlsx", body)
    glob = f"s3:/{target(namespace)}/*.xlsx"
    nilas("ingest", "--create", table.name, glob, "--sheet", "q1 & q2", "--range", "A1:B3", env=env)
    assert table.rows() == [("ink", 2), ("ink", 2), ("pen", 1), ("pen", 1)]
    assert query.sql(f"SELECT sum(column_2) FROM read_xlsx('{glob}', sheet => 2, range => 'A2:B4', header => false)") == [[12]]
