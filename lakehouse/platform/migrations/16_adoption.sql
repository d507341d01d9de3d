-- Renamed workers, and state that belongs to tables. See src/shared/registry/adoption.rs and src/workers/state/tables.rs.

-- The revisions with the same position name are those of one worker, whatever it was called.
ALTER TABLE revisions ADD position_name text GENERATED ALWAYS AS (
    CASE WHEN document #>> '{record,kind}' = 'worker' THEN coalesce(document #>> '{record,position_name}', name) END
) STORED;
CREATE INDEX ON revisions (position_name, sequence DESC);

ALTER TABLE queue_parts DROP CONSTRAINT queue_parts_deployment_queue_fkey,
    ADD FOREIGN KEY (deployment, queue) REFERENCES queue_triggers ON DELETE CASCADE ON UPDATE CASCADE;

-- Gives a renamed worker the rows of its former name, in every table that has a column `deployment`.
-- As a trigger, it also repeats the renames that a restored database learns of from nilas_sys.deployments.
CREATE FUNCTION follow_rename() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    former revisions;
    all_tables regclass[];
    one_table regclass;
BEGIN
    SELECT * INTO former FROM revisions
        WHERE position_name = NEW.position_name AND sequence < NEW.sequence ORDER BY sequence DESC LIMIT 1;
    -- A former name that is in use again belongs to a container, which keeps its state.
    IF NOT FOUND OR former.name = NEW.name
        OR EXISTS (SELECT FROM revisions WHERE name = former.name AND sequence > former.sequence AND sequence < NEW.sequence)
    THEN
        RETURN NULL;
    END IF;
    -- Only a restored database still has this row.
    DELETE FROM deployments WHERE name = former.name;
    -- Logs are history, and state_owners must agree with its copy in the bucket.
    SELECT array_agg(attrelid::regclass ORDER BY attrelid) INTO all_tables FROM pg_attribute JOIN pg_class ON oid = attrelid
        WHERE attname = 'deployment' AND relkind = 'r' AND relnamespace = 'nilas'::regnamespace
            AND relname NOT IN ('run_logs', 'state_owners');
    FOREACH one_table IN ARRAY all_tables LOOP
        EXECUTE format('DELETE FROM %s WHERE deployment = $1', one_table) USING NEW.name;
    END LOOP;
    FOREACH one_table IN ARRAY all_tables LOOP
        EXECUTE format('UPDATE %s SET deployment = $1 WHERE deployment = $2', one_table) USING NEW.name, former.name;
    END LOOP;
    RETURN NULL;
END $$;
CREATE TRIGGER follow_rename AFTER INSERT ON revisions FOR EACH ROW EXECUTE FUNCTION follow_rename();

-- The tables that a worker's state describes.
CREATE TABLE state_tables (
    deployment text PRIMARY KEY,
    tables jsonb NOT NULL
);
-- Has them noted for the existing state.
INSERT INTO catch_ups (deployment, stream) SELECT DISTINCT deployment, '' FROM state_values;
