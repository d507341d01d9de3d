"""A generated log of a web site's events, and the queries that an analyst would run on it.

A few visitors and pages have much of the traffic, and most have very little. Each query returns few rows, which ties do not change.
"""

ROWS = 5_000_000


def events(rows: int) -> str:
    """DuckDB's SQL for 30 days of events, in the order of their time. A visit has eight events on average."""

    def uniform(of: str, salt: str) -> str:
        return f"(hash({of} || '{salt}') % 1000000007 / 1000000007)"

    def skewed(of: str, salt: str, count: int) -> str:
        return f"CAST(floor({count} * {uniform(of, salt)} ** 3) AS BIGINT)"

    return f"""
        WITH visits AS (SELECT range AS id, CAST(hash(range) % {rows // 8} AS BIGINT) AS visit FROM range({rows})),
        drawn AS (
            SELECT *, {skewed("visit", "user", rows // 10)} AS user_id, {skewed("id", "page", rows // 100)} AS page,
                {skewed("visit", "campaign", 200)} AS campaign, {uniform("id", "kind")} AS step,
                CAST(({uniform("visit", "start")} * 30 * 86400 + {uniform("id", "time")} * 1500) * 1e6 AS BIGINT) AS elapsed
            FROM visits)
        SELECT id AS event_id, TIMESTAMP '2026-01-01' + to_microseconds(elapsed) AS ts, user_id, md5('v' || visit) AS session_id,
            CASE WHEN step < 0.7 THEN 'view' WHEN step < 0.9 THEN 'click' WHEN step < 0.97 THEN 'cart' ELSE 'purchase' END AS kind,
            'https://shop.example/c' || page % 40 || '/product-' || page || '?ref=' || campaign % 50 AS url,
            'c' || {skewed("user_id", "country", 60)} AS country,
            CAST({skewed("id", "duration", 60_000)} AS INTEGER) AS duration_ms,
            CASE WHEN step >= 0.97 THEN CAST(5 + page % 9000 / 100 AS DECIMAL(9, 2)) END AS revenue,
            printf('{{"campaign":"campaign-%d","device":{{"os":"%s","width":%d}},"tags":["t%d","t%d"],"load_ms":%d}}',
                campaign, ['android', 'ios', 'windows', 'linux'][1 + user_id % 4], 320 + user_id % 9 * 200, page % 7, page % 31,
                {skewed("id", "load", 5000)}) AS properties
        FROM drawn ORDER BY ts, event_id"""


QUERIES = {
    "sessions": """
        WITH gaps AS (
            SELECT user_id, ts,
                CASE WHEN ts <= lag(ts) OVER (PARTITION BY user_id ORDER BY ts) + INTERVAL '30 minutes' THEN 0 ELSE 1 END AS starts
            FROM events),
        numbered AS (SELECT user_id, sum(starts) OVER (PARTITION BY user_id ORDER BY ts) AS visit FROM gaps)
        SELECT count(*), avg(n), max(n) FROM (SELECT count(*) AS n FROM numbered GROUP BY user_id, visit)""",
    "funnel": """
        SELECT count(viewed), count(*) FILTER (WHERE added > viewed), count(*) FILTER (WHERE bought > added AND added > viewed)
        FROM (SELECT min(ts) FILTER (WHERE kind = 'view') AS viewed, min(ts) FILTER (WHERE kind = 'cart') AS added,
                max(ts) FILTER (WHERE kind = 'purchase') AS bought
            FROM events GROUP BY session_id)""",
    "retention": """
        WITH cohorts AS (SELECT user_id, CAST(min(ts) AS DATE) AS cohort FROM events GROUP BY user_id)
        SELECT cohort, CAST(ts AS DATE) AS active, count(DISTINCT user_id) FROM events JOIN cohorts USING (user_id) GROUP BY 1, 2""",
    "top-pages-by-country": """
        SELECT * FROM (
            SELECT country, url, count(*) AS n, row_number() OVER (PARTITION BY country ORDER BY count(*) DESC, url) AS place
            FROM events WHERE kind = 'click' GROUP BY country, url)
        WHERE place <= 3""",
    "latest-by-user": """
        SELECT kind, count(*) FROM (
            SELECT kind, row_number() OVER (PARTITION BY user_id ORDER BY ts DESC, event_id) AS place FROM events)
        WHERE place = 1 GROUP BY kind""",
    "transitions": """
        SELECT kind, next_kind, count(*) FROM (
            SELECT kind, lead(kind) OVER (PARTITION BY session_id ORDER BY ts, event_id) AS next_kind FROM events)
        GROUP BY kind, next_kind""",
    "moving-average": """
        SELECT count(*) FROM (
            SELECT duration_ms, avg(duration_ms) OVER (PARTITION BY user_id ORDER BY ts, event_id ROWS 6 PRECEDING) AS usual FROM events)
        WHERE duration_ms > 2 * usual""",
    "share-of-user": """
        SELECT count(*) FROM (SELECT duration_ms, sum(duration_ms) OVER (PARTITION BY user_id) AS total FROM events)
        WHERE duration_ms * 2 > total""",
    "json-campaigns": "SELECT json_extract_string(properties, '$.campaign'), count(*), sum(revenue) FROM events GROUP BY 1",
    "json-devices": """
        SELECT json_extract_string(properties, '$.device.os'), avg(CAST(json_extract_string(properties, '$.load_ms') AS INTEGER))
        FROM events WHERE kind = 'click' AND json_extract_string(properties, '$.tags[0]') <> 't0' GROUP BY 1""",
    "top-urls": "SELECT url, count(*) AS n, avg(duration_ms) FROM events GROUP BY url ORDER BY n DESC, url LIMIT 20",
    "daily-visitors": "SELECT CAST(ts AS DATE), count(*), count(DISTINCT user_id), count(DISTINCT session_id) FROM events GROUP BY 1",
    "distinct-urls": "SELECT count(DISTINCT url) FROM events",
}
