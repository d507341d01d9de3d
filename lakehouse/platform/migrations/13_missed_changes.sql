-- The redos and late runs that have reached an undeployed worker. See src/workers/schedule/backfill/missed.rs.

CREATE TABLE missed_changes (
    deployment text NOT NULL,
    -- As in redo_steps.
    origin text NOT NULL,
    reason text NOT NULL,
    interval_start timestamptz NOT NULL,
    interval_end timestamptz NOT NULL,
    PRIMARY KEY (deployment, origin, reason)
);
