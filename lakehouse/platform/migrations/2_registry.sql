-- The copy of the Iceberg table nilas_sys.deployments. src/shared/registry/journal.rs describes the protocol.

CREATE TABLE revisions (
    sequence bigint PRIMARY KEY,
    name text NOT NULL,
    revision bigint NOT NULL,
    -- The whole revision, as the API returns it.
    document jsonb NOT NULL
);
CREATE INDEX ON revisions (name, sequence DESC);

CREATE VIEW latest_revisions AS SELECT DISTINCT ON (name) name, document FROM revisions ORDER BY name, sequence DESC;

-- One row, which tells this database from an earlier one. Changes of deployments hold its lock.
CREATE TABLE registry (database_id text NOT NULL);
INSERT INTO registry VALUES (gen_random_uuid());
