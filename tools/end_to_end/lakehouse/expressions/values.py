"""The constants of each type, and the columns that hold them."""


def _cast(sql_type: str, *texts: str) -> list[str]:
    return [f"CAST('{text}' AS {sql_type})" for text in texts]


def _typed(sql_type: str, *texts: str) -> list[str]:
    return [f"{sql_type} '{text}'" for text in texts]


def _quoted(*texts: str) -> list[str]:
    return ["'" + text.replace("'", "''") + "'" for text in texts]


DAYS = [
    "0001-01-01", "1582-10-10", "1969-12-31", "1970-01-01", "2021-01-03", "2024-01-31", "2024-02-29", "2024-12-30", "9999-12-31",
]  # fmt: skip
MOMENTS = [
    "0001-01-01 00:00:00", "1500-06-15 12:30:45.5", "1969-12-31 23:59:59.999999", "1970-01-01 00:00:00", "2024-01-31 00:00:00",
    "2024-01-31 23:00:00", "2024-02-01 11:00:00", "2024-02-29 00:00:00", "2024-03-01 00:00:00.25", "2262-04-12 00:00:00",
    "9999-12-31 00:00:00", "9999-12-31 23:59:59.999999",
]  # fmt: skip

CONSTANTS = {
    "bool": ["true", "false"],
    "int": ["0", "1", "(-1)", "2", "7", "(-13)", "100", "2147483647", "(-2147483648)", "9007199254740993", "9223372036854775807"],
    # Counts, positions and lengths.
    "small": ["0", "1", "2", "3", "5", "(-1)", "(-2)", "12", "(-30)"],
    "double": _cast("DOUBLE", "0", "-0.0", "1", "-1.5", "0.1", "2.25", "7", "1e-20", "1e300", "NaN", "inf", "-inf"),
    "real": _cast("REAL", "0", "-0.0", "1", "-1.5", "0.1", "16777216", "NaN", "inf"),
    "decimal": ["0.0", "1.0", "0.1", "(-1.5)", "2.50", "7.00", "(-0.005)", "12345.678", "99999999.999"],
    "text": _quoted("", " ", "a", "A", "ab", " a b ", "a,b,,c", "%", "a_c", "it's", "12", "-1.5", "é", "Ærø", "日本語", "😀x"),
    "binary": [f"X'{digits}'" for digits in ["", "00", "61", "6162", "ff", "ff00", "c3a9"]],
    "date": _typed("DATE", *DAYS),
    "time": _typed("TIME", "00:00:00", "00:00:00.000001", "08:15:30.5", "12:00:00", "23:59:59.999999"),
    "timestamp": _typed("TIMESTAMP", *MOMENTS),
    "timestamptz": _cast("TIMESTAMPTZ", *(f"{moment}+00" for moment in MOMENTS), "2024-01-31 23:30:00-05:30"),
    "interval": _typed(
        "INTERVAL", "0 days", "1 second", "90 minutes", "12 hours", "24 hours", "1 day", "36 hours", "1 day 12 hours", "29 days",
        "30 days", "720 hours", "1 month", "31 days", "2 months", "1 year", "365 days", "400 years", "-1 day", "-36 hours",
        "-1 month",
    ),
    "list": ["CAST([] AS BIGINT[])", "[1]", "[1, 2]", "[2, 1]", "[1, 2, 3]", "[3, 3, -1]"],
    "struct": ["{'a': 1, 'b': 'x'}", "{'a': 1, 'b': 'y'}", "{'a': 2, 'b': ''}"],
    "json": _quoted(
        '{"a":1,"b":{"c":[10,20,{"d":"é"}]}}', '{"a": "x\\"y", "b": null, "k k": true}',
        '{"b":{"c":[]},"a":[1, 2]}', "[1,[2,3],null]",
        '{"a":9007199254740993}', '{"a":-2.5}', '"text"', "null", "{}", "7",
    ),
}  # fmt: skip

# The table has the columns `KIND_1` and `KIND_2` of these types. Iceberg has no intervals.
COLUMNS = {
    "bool": "BOOLEAN",
    "int": "BIGINT",
    "small": "INTEGER",
    "double": "DOUBLE",
    "real": "REAL",
    "decimal": "DECIMAL(12, 3)",
    "text": "VARCHAR",
    "binary": "BYTEA",
    "date": "DATE",
    "time": "TIME",
    "timestamp": "TIMESTAMP",
    "timestamptz": "TIMESTAMPTZ",
    "list": "BIGINT[]",
    "struct": "STRUCT<a BIGINT, b VARCHAR>",
    "json": "VARCHAR",
}
INTERVALS_OF_ROWS = [
    "(timestamp_1 - timestamp_2)",
    "(CAST(DATE '2024-01-01' + CAST(id * 3 AS INTEGER) AS TIMESTAMP) - TIMESTAMP '2024-01-04 12:00:00')",
    "(TIMESTAMP '2024-03-01 00:00:00' - timestamp_1)",
    "(CASE id % 4 WHEN 0 THEN INTERVAL '1 day' WHEN 1 THEN INTERVAL '24 hours' WHEN 2 THEN INTERVAL '36 hours' END)",
    "(CASE id % 3 WHEN 0 THEN INTERVAL '1 month' WHEN 1 THEN INTERVAL '30 days' ELSE INTERVAL '45 days' END)",
]
# Text that is read as the type which it is compared with.
BARE_TEXTS = {
    "date": _quoted(*DAYS),
    "timestamp": _quoted(*MOMENTS, *DAYS),
    "timestamptz": _quoted(*MOMENTS, *DAYS),
    "interval": _quoted("1 day", "36 hours", "1 month"),
}
