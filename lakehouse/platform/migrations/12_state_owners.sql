-- The deployments that have ever stored state. The bucket has a copy; see src/workers/state/owners.rs.

CREATE TABLE state_owners (deployment text PRIMARY KEY);
INSERT INTO state_owners SELECT DISTINCT deployment FROM state_values;

-- Records a lost period that ends now, and marks the worker if it depends on anything that only Postgres has.
CREATE OR REPLACE FUNCTION note_lost_period(target text, lost_since timestamptz) RETURNS void LANGUAGE sql AS $$
    INSERT INTO lost_periods VALUES (target, lost_since, now()) ON CONFLICT DO NOTHING;
    UPDATE schedules SET forgotten_until = greatest(forgotten_until, now()) WHERE deployment = target;
    -- Whoever forced a job did not know of the attempts that followed.
    UPDATE jobs SET is_forced = false WHERE deployment = target AND is_forced AND finished_at IS NULL;
    INSERT INTO losses SELECT target, CASE WHEN isfinite(lost_since) THEN format(
        'Postgres was restored or has failed over, so the %s since %s may be missing',
        what, to_char(lost_since AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')
    ) ELSE format('Postgres was lost, so %s may be missing', what) END
    FROM (
        SELECT deployment, 'messages and events' AS what FROM receivers
        UNION SELECT deployment, 'messages and acknowledgements of its queues' FROM queue_grants
        UNION SELECT deployment, 'intervals, backfills and redos' FROM schedules
        UNION SELECT deployment, 'changes to its state' FROM state_owners
    ) AS dependent WHERE deployment = target ON CONFLICT DO NOTHING;
$$;
