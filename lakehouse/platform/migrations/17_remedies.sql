-- Each mark says what repairs it.

ALTER TABLE losses ADD remedy text NOT NULL DEFAULT 'check the outputs, send or run again what they lack';

-- Marks a subscriber for as long as its table has this snapshot. See src/workers/subscribers/catch_up.rs.
ALTER TABLE subscribers ADD notice text, ADD notice_snapshot_id bigint;

-- A schedule's position names its worker, so that another one which takes it over is noticed.
UPDATE schedules SET position = position || jsonb_build_object('worker', deployment);

-- The events and batches whose retry could overwrite newer rows. See src/workers/attempt/late.rs.
CREATE VIEW overtaken_jobs AS SELECT own.id FROM jobs AS own JOIN deployments ON name = deployment
WHERE trigger <> 'cron' AND stream IS NULL
    AND jsonb_path_exists(record, '$.record.outputs.*.mode ? (@ == "merge" || @ == "replace")')
    AND (
        -- The later jobs may have been deleted by then. See src/workers/jobs/retention.rs.
        trigger <> 'queue' AND own.created_at < now() - interval '30 days'
        OR EXISTS (SELECT FROM jobs
            WHERE deployment = own.deployment AND id > own.id AND state = 'succeeded' AND (trigger = own.trigger OR trigger <> 'manual'))
    );

CREATE OR REPLACE VIEW incomplete_deployments AS SELECT deployment, string_agg(cause, '. Also, ' ORDER BY cause) AS cause FROM (
    SELECT deployment, format('run %s has failed (%s), so its results are missing; ', id, error) || CASE WHEN is_overtaken THEN format(
        'later runs have written newer rows, so use `nilas retry %s --force` only if they share no key with it; otherwise send the '
        'events or messages of `nilas runs %s --state failed` again with current values, and then run `nilas cancel %2$s --state failed`',
        id, name
    ) ELSE format('use `nilas retry %s`, or give the failed runs up with `nilas cancel %1$s --state failed`', name) END AS cause
    FROM deployments, LATERAL (
        SELECT *, NOT stops_queue AND EXISTS (SELECT FROM overtaken_jobs WHERE id = failed.id) AS is_overtaken
        FROM unsettled_failures AS failed
        -- A batch stops its queue only while it is the trigger's latest.
        WHERE deployment = name AND NOT (stops_queue AND id IN (SELECT blocked_by FROM stopped_queues))
        ORDER BY is_overtaken DESC, id LIMIT 1
    ) AS oldest
    UNION
    SELECT deployment, format('%s; %s, and then confirm with `nilas skip %s`', string_agg(cause, '; ' ORDER BY cause), remedy, deployment)
    FROM losses GROUP BY deployment, remedy
    UNION
    SELECT deployment, notice FROM subscribers WHERE is_deployed AND notice IS NOT NULL
        AND notice_snapshot_id = (SELECT (mark ->> 'snapshot_id')::bigint FROM feed_marks WHERE table_name = stream)
    UNION
    SELECT deployment, mark FROM schedules WHERE mark IS NOT NULL AND state <> 'removed'
    UNION
    -- A failed run is shown above, until it is given up.
    SELECT own.deployment, format(
        'its schedule waits for run %s, which has not succeeded; use `nilas retry %1$s`, or deploy a later `start` to give it up', id
    ) FROM schedules AS own JOIN jobs ON id = awaited_job
    WHERE own.state <> 'removed' AND (jobs.state = 'cancelled' OR jobs.state = 'failed' AND is_settled)
) AS causes JOIN deployments ON name = deployment GROUP BY deployment;
