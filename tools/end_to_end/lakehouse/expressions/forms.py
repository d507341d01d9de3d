"""The forms of expressions and queries, by the type of their result.

`$int` stands for any expression of that type, and `$T` for one of each type in turn. After ` <=> ` comes DuckDB's spelling,
with `$1`, `$2`... for the same operands. A form leaves out only what docs/query/sql.md lists as a difference.
"""

COMPARISONS = ["=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM", "IS NOT DISTINCT FROM"]
# Types that meet in comparisons and share results.
MIXED = [
    ("int", "small"), ("small", "decimal"), ("int", "decimal"), ("small", "double"), ("decimal", "double"), ("real", "double"),
    ("date", "timestamp"), ("date", "timestamptz"), ("timestamp", "timestamptz"),
]  # fmt: skip
UNITS = ["year", "quarter", "month", "week", "day", "hour", "minute", "second", "millisecond"]
PARTS = ["year", "quarter", "month", "week", "day", "dow", "doy", "isodow", "hour", "minute"]
PATHS = ["$", "$.a", "$.b.c", "$.b.c[1]", "$.b.c[2].d", "$[1][0]", "$.a[#-1]", '$."k k"', "$.z", "/b/c/0", "a"]

# Words that stand for a random choice.
CHOICES = {
    "compare": COMPARISONS,
    "unit": UNITS,
    "part": PARTS,
    "path": PATHS,
    "not": ["", "NOT"],
    "sign": ["+", "-"],
    "extreme": ["greatest", "least"],
    "direction": ["ASC", "DESC", "ASC NULLS FIRST", "DESC NULLS FIRST"],
    "digits": ["0", "1", "2"],
    "pattern": ["%", "a%", "%b%", "_", "a_c", "", "%é", "__語", "A%"],
    "regex": ["a", "^a.*c$", "[0-9]+", "(a)(b)?", "é|語", " +"],
    "format": ["%Y-%m-%d", "%H:%M:%S", "%j %y", "%d %b %Y, %A", "%S.%f", "%I %p"],
}
# Types of which any one may stand for the word.
FAMILIES = {
    "moment": ["date", "timestamp", "timestamptz"],
    "stamp": ["timestamp", "timestamptz"],
    "number": ["int", "small", "double", "real", "decimal"],
    "exact": ["int", "small", "decimal"],
}

OF_ANY_TYPE = [
    "coalesce($T, $T)",
    "nullif($T, $T)",
    "CASE WHEN $bool THEN $T ELSE $T END",
    "if($bool, $T, $T)",
    "[$T, $T][2]",
    "{'k': $T}['k']",
]
CONDITIONS_ON_ANY_TYPE = [
    "$T $compare $T",
    "$T < $T",
    "$T = $T",
    "$T $not BETWEEN $T AND $T",
    "$T $not IN ($T, $T, $T, $T)",
    "$T IS $not NULL",
    "CASE $T WHEN $T THEN true WHEN $T THEN false END",
    "list_contains([$T, $T], $T)",
]

FORMS = {
    "bool": [
        "$bool AND $bool", "$bool OR $bool", "NOT $bool", "$bool IS $not TRUE", "$bool IS $not FALSE", "CAST($small AS BOOLEAN)",
        *(f"${left} $compare ${right}" for pair in MIXED for left, right in (pair, pair[::-1])),
        *(f"${left} $not IN (${right}, ${left})" for left, right in MIXED),
        *(f"${left} BETWEEN ${right} AND ${left}" for left, right in MIXED),
        "$date $compare $bare_date", "$timestamp $compare $bare_timestamp", "$bare_timestamptz $compare $timestamptz",
        "$timestamp BETWEEN $bare_timestamp AND $bare_timestamp", "$timestamp IN ($bare_timestamp, $bare_timestamp)",
        "$interval < $bare_interval", "$timestamp - $timestamp $compare $interval", "$date - $date $compare $small",
        "CAST($stamp AS DATE) $compare $date", "year($moment) $compare 2024", "date_trunc('$unit', $stamp) $compare $timestamp",
        "CAST($decimal AS BIGINT) $compare $small", "floor($double) $compare $small", "$small + $small $compare $small",
        "$text $not LIKE '$pattern'", "$text $not ILIKE '$pattern'", "starts_with($text, $text)", "ends_with($text, $text)",
        "contains($text, $text)", "regexp_like($text, '$regex') <=> regexp_matches($1, '$2')",
        "isnan($double)", "list_has_any($list, $list)", "json_valid($text)", "json_valid($json)",
    ],
    "int": [
        "$int $sign $int", "$int * $small", "$int / $small <=> $1 // $2", "$int % $small", "-$int", "abs($int)",
        "$int & $int", "$int | $small",
        "CAST($decimal AS BIGINT)", "CAST($bool AS BIGINT)", "TRY_CAST($real AS BIGINT)", "$date - $date",
        "$list[$small]", "$struct['a']", "list_max($list)", "coalesce($small, $int)", "gcd($small, $int)",
        "date_diff('$unit', $moment, $moment)", "datediff('$unit', $timestamp, $timestamp)", "date_diff('minute', $time, $time)",
    ],
    "small": [
        "$small $sign $small", "mod($small, $small)", "sign($number)", "TRY_CAST($int AS SMALLINT)", "length($text)",
        "ascii($text)",
        "strpos($text, $text)", "octet_length($binary)", "bit_length($text)", "array_length($list)",
        "list_position($list, $small)",
        # With a zone, DuckDB counts the years before 1 upwards.
        "extract($part FROM $moment) <=> extract($1 FROM CAST($2 AS TIMESTAMP))",
        "date_part('$part', $moment) <=> date_part('$1', CAST($2 AS TIMESTAMP))",
        "year($moment) <=> year(CAST($1 AS TIMESTAMP))", "quarter($moment)", "month($moment)",
        "week($moment)", "day($moment)", "dayofmonth($moment)", "dayofyear($moment)", "day_of_week($moment) <=> isodow($1)",
        "hour($stamp)", "minute($stamp)", "second($stamp)", "hour($time)", "extract(second FROM $time)", "millisecond($stamp)",
        "extract(day FROM $interval)", "extract(hour FROM $timestamp - $date)", "extract(minute FROM $interval)",
        "CAST(json_array_length($json) AS INTEGER)", "CAST(json_array_length($json, '$path') AS INTEGER)",
    ],
    "double": [
        "$double $sign $double", "$double * $number", "$double / $double", "$double % $double", "-$double", "abs($double)",
        "$decimal / $exact", "floor($double)", "ceil($double)", "trunc($double)", "round($double)", "round($double, $digits)",
        "sqrt(abs($double))", "cbrt($double)", "exp($small)", "ln(abs($double) + 1)", "power($double, $small)", "atan($double)",
        "CAST($number AS DOUBLE)", "TRY_CAST($text AS DOUBLE)", "coalesce($decimal, $double)", "$extreme($small, $double)",
        "extract(epoch FROM $moment)", "extract(epoch FROM $stamp - $stamp)", "extract(epoch FROM $interval)",
    ],
    "real": ["$real $sign $real", "-$real", "abs($real)", "CAST($small AS REAL)"],
    "decimal": [
        "$decimal $sign $exact", "$decimal * $decimal", "$decimal * $small", "$decimal % $decimal", "-$decimal", "abs($decimal)",
        "round($decimal, $digits)", "floor($decimal)", "ceil($decimal)", "trunc($decimal)", "CAST($exact AS DECIMAL(22, 2))",
        "TRY_CAST($exact AS DECIMAL(4, 1))", "TRY_CAST($text AS DECIMAL(9, 2))", "coalesce($small, $decimal)",
        "round(CAST($decimal AS DECIMAL(22, 3)), -1)",
    ],
    "text": [
        "$text || $text", "$text || $small", "concat($text, $text)", "concat_ws('-', $text, $text)", "upper($text)",
        "lower($text)",
        "trim($text)", "ltrim($text, $text)", "rtrim($text)", "reverse($text)", "left($text, $small)", "right($text, $small)",
        "substring($text, abs($small) + 1)", "substring($text, abs($small), abs($small))", "replace($text, $text, $text)",
        "repeat($text, $small % 4)", "lpad($text, $small % 9, 'xé')", "rpad($text, $small % 9, '.')",
        "translate($text, 'aé', 'x')",
        "split_part($text, ',', $small)", "regexp_replace($text, '$regex', '_')", "regexp_extract($text, '$regex')",
        "regexp_extract($text, '(a)(b)?', 2)", "md5($text)", "sha1($text)", "sha256($text)", "md5($binary)", "hex($binary)",
        "CAST($int AS VARCHAR)", "CAST($bool AS VARCHAR)", "CAST($date AS VARCHAR) <=> CAST(of_four_digits($1) AS VARCHAR)",
        "CAST(CAST($decimal AS DECIMAL(20, 3)) AS VARCHAR)",
        "strftime($moment, '$format') <=> strftime(of_four_digits($1), '$2')",
        "dayname($moment)", "monthname($moment)", "$struct['b']", "array_to_string($list, ',')",
        "json_extract_string($json, '$path')", "$json ->> '$path'", "$json ->> 1", "json_keys($json)[1]",
        "to_json($int)", "to_json($text)", "to_json($list)", "to_json($struct)",
        "to_json($date) <=> to_json(of_four_digits($1))",
    ],
    "binary": ["$binary || $binary", "from_hex(md5($text))"],
    "date": [
        "CAST($moment AS DATE)", "date($moment)", "$date $sign $small <=> $1 $2 CAST($3 AS INTEGER)", "last_day($moment)",
        "CAST(CAST($date AS VARCHAR) AS DATE)", "TRY_CAST($text AS DATE)", "make_date(2024, abs($small) % 12 + 1, 28)",
    ],
    "time": ["CAST($timestamp AS TIME)", "$time $sign $interval", "CAST(CAST($time AS VARCHAR) AS TIME)"],
    "timestamp": [
        "$timestamp $sign $interval", "$interval + $timestamp", "CAST($date $sign $interval AS TIMESTAMP)", "$date + $time",
        "CAST($moment AS TIMESTAMP)", "CAST(CAST($timestamp AS VARCHAR) AS TIMESTAMP)", "TRY_CAST($text AS TIMESTAMP)",
        "date_trunc('$unit', $timestamp)", "coalesce($date, $timestamp)", "$extreme($date, $timestamp)",
        "coalesce($timestamp, $bare_timestamp)", "CASE WHEN $bool THEN $date ELSE $timestamp END",
        "date_add($timestamp, $interval)",
        "date_add('$unit', $small, $timestamp) <=> $3 + INTERVAL ($2) $1", "$timestamptz AT TIME ZONE 'UTC'",
        "date_trunc('$unit', $date) <=> date_trunc('$1', CAST($2 AS TIMESTAMP))",
        "date_bin(INTERVAL '15 minutes', $timestamp) <=> time_bucket(INTERVAL '15 minutes', $1)",
    ],
    "timestamptz": [
        "$timestamptz $sign $interval", "CAST($moment AS TIMESTAMPTZ)", "date_trunc('$unit', $timestamptz)",
        "coalesce($moment, $timestamptz)", "to_timestamp($small * 10000000000)", "$timestamp AT TIME ZONE 'UTC'",
    ],
    "interval": [
        # With a zone, DuckDB can give the days and the rest different signs.
        "$stamp - $stamp <=> CAST($1 AS TIMESTAMP) - CAST($2 AS TIMESTAMP)",
        "$timestamp - $date", "$date - $timestamp", "$interval * -1",
        "$interval * $small", "INTERVAL ($small) DAY",
    ],
    "list": [
        "[coalesce($int, 0), 1]", "list_append($list, coalesce($small, 0))", "list_concat($list, [1])",
        "list_reverse($list)", "list_sort($list)",
        "$list[$small:$small]", "list_transform($list, v -> v % 2)", "list_filter($list, v -> v > 1)",
    ],
    "struct": ["{'a': coalesce($int, 0), 'b': coalesce($text, '')}"],
    "json": ["json_extract($json, '$path')", "$json -> '$path'"],
}  # fmt: skip

# These are never operands. Of equal values such as `1 month` and `30 days` either may be returned, and the engines order
# nulls within a list or struct differently. DuckDB ignores the length of intervals in `greatest`, and of those with both signs.
OUTERMOST = [
    *(f"$extreme(${kind}, ${kind}, ${kind})" for kind in FORMS if kind != "interval"),
    "greatest($interval, $interval) <=> CASE WHEN $1 IS NULL OR $2 > $1 THEN $2 ELSE $1 END",
    "$interval $sign $interval", "[$int, $small]", "list_sort([$int, $int, $int])", "{'a': $int, 'b': $text}",
    "[$int, $int] = [$int, $int]", "to_json({'a': $bool, 'b': [$text]})",
]  # fmt: skip

AGGREGATES = [
    "min($T)", "max($T)", "count(DISTINCT $T)", "first_value(id ORDER BY $T $direction, id) <=> first(id ORDER BY $1 $2, id)",
    "sum($exact)", "sum(DISTINCT $small)", "avg($small)", "avg($decimal)", "median($small)",
    "count_if($bool) <=> coalesce(count_if($1), 0)", "bool_and($bool)",
    "bool_or($bool)", "arg_max($text, id)", "min_by($timestamp, id) <=> arg_min_null($1, id)",
    "sum($small) FILTER (WHERE $bool)", "bit_xor($int)",
    "string_agg($text, ',' ORDER BY id)", "array_agg($int ORDER BY id)",
]  # fmt: skip

# Each gives two integers in a row, so that any of them can be combined with UNION ALL.
FILTER = "SELECT id, 0 FROM t WHERE $bool"
QUERIES = [
    "SELECT min(id), count(*) FROM t GROUP BY $T",
    "SELECT 0, count(*) FROM (SELECT DISTINCT $T FROM t)",
    "SELECT id, 0 FROM (SELECT id FROM t ORDER BY $T $direction, id LIMIT 7)",
    "SELECT id, CAST(rank() OVER (ORDER BY $T $direction) AS BIGINT) FROM t",
    "SELECT id, count(*) OVER (PARTITION BY $T) FROM t",
    "SELECT id, 0 FROM (SELECT id, $T AS v FROM t) QUALIFY v = max(v) OVER (ORDER BY id ROWS 2 PRECEDING)",
    "SELECT a.id, b.id FROM (SELECT id, $T AS v FROM t) a JOIN (SELECT id, $T AS v FROM t) b USING (v)",
    "SELECT id, 0 FROM t WHERE $T $not IN (SELECT $T FROM t WHERE id < 4)",
    "SELECT 0, count(*) FROM (SELECT $T FROM t INTERSECT SELECT $T FROM t)",
    "SELECT 0, count(*) FROM (SELECT $T FROM t UNION SELECT $T FROM t)",
]
