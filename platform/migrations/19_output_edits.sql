-- The last edit of each output of a subscriber that has marked it. See src/workers/edits.rs.
CREATE TABLE output_edits (
    deployment text NOT NULL,
    table_name text NOT NULL,
    table_uuid text,
    snapshot_id bigint NOT NULL,
    timestamp_ms bigint NOT NULL,
    PRIMARY KEY (deployment, table_name)
);
