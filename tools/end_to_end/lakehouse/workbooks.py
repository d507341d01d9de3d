"""Writes Excel workbooks part by part, so that a test decides what each cell stores."""

import dataclasses
import io
import zipfile
from collections.abc import Sequence
from xml.sax.saxutils import escape, quoteattr

MAIN = 'xmlns="http://schemas.openxmlformats.org/spreadsheetml/2006/main"'
RELATIONS = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
FIRST_CUSTOM_FORMAT = 164


@dataclasses.dataclass
class Cell:
    """A stored value with a number format, a formula, a type such as `e` for an error, or a place such as `XFD9`."""

    value: object = ""
    format: str = "General"
    formula: str = ""
    kind: str = "n"
    place: str = ""


@dataclasses.dataclass
class Sheet:
    rows: Sequence[Sequence[object]]
    name: str = "Sheet1"
    state: str = "visible"
    merged: Sequence[str] = ()


def workbook(*given: Sheet | Sequence[Sequence[object]], settings: str = "", parts: dict[str, str] | None = None) -> bytes:
    """`settings` is XML for the main part, and `parts` replace others. Every sheet claims to have one cell."""
    sheets = [each if isinstance(each, Sheet) else Sheet(each) for each in given]
    strings: dict[str, int] = {}
    formats = {"General": 0}

    def cell(value: object) -> str:
        if isinstance(value, str):
            value = Cell(strings.setdefault(value, len(strings)), kind="s")
        elif isinstance(value, bool):
            value = Cell(int(value), kind="b")
        elif not isinstance(value, Cell):
            value = Cell("" if value is None else value)
        place, formula = value.place and f' r="{value.place}"', value.formula and f"<f>{value.formula}</f>"
        return f'<c{place} t="{value.kind}" s="{formats.setdefault(value.format, len(formats))}">{formula}<v>{value.value}</v></c>'

    files, listed = {}, ""
    for number, sheet in enumerate(sheets, 1):
        rows = "".join(f"<row>{''.join(map(cell, row))}</row>" for row in sheet.rows)
        merged = "".join(f'<mergeCell ref="{cells}"/>' for cells in sheet.merged)
        content = f'<dimension ref="A1"/><sheetData>{rows}</sheetData><mergeCells>{merged}</mergeCells>'
        files[f"xl/worksheets/sheet{number}.xml"] = f"<worksheet {MAIN}>{content}</worksheet>"
        listed += f'<sheet name={quoteattr(sheet.name)} sheetId="{number}" state="{sheet.state}" r:id="r{number}"/>'
    codes = "".join(f'<numFmt numFmtId="{FIRST_CUSTOM_FORMAT + at}" formatCode={quoteattr(code)}/>' for code, at in formats.items())
    styles = "".join(f'<xf numFmtId="{FIRST_CUSTOM_FORMAT + at}"/>' for at in formats.values())
    texts = "".join(f'<si><t xml:space="preserve">{escape(text)}</t></si>' for text in strings)
    files |= {
        "_rels/.rels": _relations("officeDocument", ["xl/workbook.xml"]),
        "xl/_rels/workbook.xml.rels": _relations("worksheet", [name.removeprefix("xl/") for name in files]),
        "xl/workbook.xml": f'<workbook {MAIN} xmlns:r="{RELATIONS}">{settings}<sheets>{listed}</sheets></workbook>',
        "xl/styles.xml": f"<styleSheet {MAIN}><numFmts>{codes}</numFmts><cellXfs>{styles}</cellXfs></styleSheet>",
        "xl/sharedStrings.xml": f"<sst {MAIN}>{texts}</sst>",
    }
    return archive(files | (parts or {}))


def archive(files: dict[str, str]) -> bytes:
    sink = io.BytesIO()
    with zipfile.ZipFile(sink, "w", zipfile.ZIP_DEFLATED) as packed:
        for name, text in files.items():
            packed.writestr(name, text)
    return sink.getvalue()


def _relations(kind: str, targets: list[str]) -> str:
    items = "".join(f'<Relationship Id="r{at}" Type="{RELATIONS}/{kind}" Target="{target}"/>' for at, target in enumerate(targets, 1))
    return f'<Relationships xmlns="http://schemas.openxmlformats.org/package/2006/relationships">{items}</Relationships>'
