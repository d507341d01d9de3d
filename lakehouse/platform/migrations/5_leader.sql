-- One row: the process that last took the lock for containers and databases. src/services/election.rs has the protocol.

CREATE TABLE leader (
    -- New at each start of a process.
    id text NOT NULL,
    -- Its API.
    url text NOT NULL,
    -- The backend of the connection that took the lock.
    pid integer
);
INSERT INTO leader VALUES ('', '');
