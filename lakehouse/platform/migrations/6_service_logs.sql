-- An entry of a replica or database has an instance in place of a run and an attempt, and a random number as its line.

ALTER TABLE run_logs ADD instance text, ALTER run DROP NOT NULL, ALTER attempt DROP NOT NULL;
CREATE UNIQUE INDEX ON run_logs (instance, line) WHERE instance IS NOT NULL;
