openapi: 3.1.0
info:
  title: Nilas platform API
  version: "1"
  description: >-
    The routes of nilas-platform for workers, containers and databases, which exist if platform.postgres is set. Unless a route says otherwise, it needs an
    admin key that is not limited to buckets or prefixes. A change that gets 503 may still take effect.
  license: {name: Apache-2.0, identifier: Apache-2.0}
servers:
  - url: http://127.0.0.1:9004
security: [{key: []}]

paths:
  /v1/deployments:
    get:
      operationId: listDeployments
      summary: List the newest revision of each deployment
      responses:
        "200":
          description: In the order of their names
          content:
            application/json:
              schema:
                type: object
                required: [deployments]
                properties:
                  deployments: {type: array, items: {$ref: "#/components/schemas/Revision"}}
                  catalog: {type: string, description: The catalog of the tables whose names have none}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: deploy
      summary: Deploy a directory
      parameters:
        - {name: directory, in: query, description: Where an image's relative path starts on the platform's machine, schema: {type: string}}
      requestBody: {$ref: "#/components/requestBodies/Code"}
      responses:
        "200": {$ref: "#/components/responses/Revision"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}:
    get:
      operationId: getDeployment
      summary: Get the newest revision
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200": {$ref: "#/components/responses/Revision"}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: undeploy
      summary: Remove a deployment and cancel its runs
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200": {$ref: "#/components/responses/Revision"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/history:
    get:
      operationId: getHistory
      summary: List the last 1,000 revisions, also of a removed deployment
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200":
          description: Newest first
          content:
            application/json:
              schema:
                type: object
                required: [revisions]
                properties:
                  revisions: {type: array, items: {$ref: "#/components/schemas/Revision"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/pause:
    post:
      operationId: pause
      summary: Start no more runs
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200": {$ref: "#/components/responses/Revision"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/resume:
    post:
      operationId: resume
      summary: End a pause
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200": {$ref: "#/components/responses/Revision"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/rollback:
    post:
      operationId: rollback
      summary: Deploy the code of an earlier revision
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                revision: {type: [integer, "null"], description: By default the newest one whose code is not deployed now}
      responses:
        "200": {$ref: "#/components/responses/Revision"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/runs:
    post:
      operationId: startRun
      summary: Run a worker once
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                data: {description: The data of the event}
      responses:
        "202": {$ref: "#/components/responses/Enqueued"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/backfill:
    post:
      operationId: backfill
      summary: Run the intervals that start in a range, have ended, and are missing from the tables
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [from, to]
              properties:
                from: {type: string, description: "Inclusive. RFC 3339, or a date or time in the schedule's zone."}
                to: {type: string, description: Exclusive}
                redo: {type: boolean, default: false, description: Also run the intervals that have succeeded}
                force: {$ref: "#/components/schemas/Force"}
      responses:
        "202":
          description: The numbers of intervals
          content:
            application/json:
              schema:
                type: object
                required: [created, retried, skipped]
                properties:
                  created: {type: integer}
                  retried: {type: integer}
                  skipped: {type: integer}
                  followers: {type: array, items: {type: string}, description: "With `redo`, the direct scheduled readers that run again by themselves"}
                  next_commands: {type: array, items: {type: string}, description: "With `redo`, the commands for the other direct scheduled readers"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/intervals:
    get:
      operationId: listIntervals
      summary: List the newest intervals of a schedule, with their states
      parameters:
        - $ref: "#/components/parameters/name"
        - {name: from, in: query, description: "The earliest start. RFC 3339, or a date or time in the schedule's zone.", schema: {type: string}}
        - {name: to, in: query, description: The intervals start before this time, schema: {type: string}}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 10000, default: 500}}
      responses:
        "200":
          description: Oldest first, between the first and the last interval that a tick or a backfill has reached
          content:
            application/json:
              schema:
                type: object
                required: [intervals, earlier]
                properties:
                  earlier: {type: boolean, description: Whether intervals precede these}
                  intervals:
                    type: array
                    items:
                      type: object
                      required: [start, end, state, run]
                      properties:
                        start: {type: string, format: date-time}
                        end: {type: string, format: date-time}
                        state: {type: string, enum: [done, missing, stale, failed, running], description: An interval whose run waits is also `running`}
                        run: {type: [integer, "null"], description: "The ID of its newest run, unless that has been deleted"}
        default: {$ref: "#/components/responses/Error"}

  /v1/check:
    post:
      operationId: check
      summary: Run a directory against scratch tables, undisturbed and with kills
      parameters:
        - {name: data, in: query, description: The sample event's data as JSON, schema: {type: string}}
        - {name: event, in: query, description: A whole CloudEvent as JSON, schema: {type: string}}
      requestBody: {$ref: "#/components/requestBodies/Code"}
      responses:
        "200":
          description: The findings, which can take minutes
          content:
            application/json:
              schema:
                type: object
                required: [passed, runs, steps, log]
                properties:
                  passed: {type: boolean}
                  runs: {type: integer}
                  steps: {type: array, items: {$ref: "#/components/schemas/CheckStep"}}
                  log: {$ref: "#/components/schemas/Strings"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/skip:
    post:
      operationId: skipCommits
      summary: Give up the table commits whose runs have failed or were cancelled, and dismiss notices of lost events and of missing and stale intervals
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200":
          description: Their numbers
          content: {application/json: {schema: {type: object, required: [skipped], properties: {skipped: {type: integer}, dismissed: {type: integer}}}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/subscriptions:
    get:
      operationId: listSubscriptions
      summary: List the subscriptions to tables and queues
      responses:
        "200":
          description: In the order of their deployments
          content:
            application/json:
              schema:
                type: object
                required: [subscriptions]
                properties:
                  subscriptions:
                    type: array
                    items:
                      type: object
                      required: [deployment, kind, source, waiting, lag_seconds, stopped, blocked_by]
                      properties:
                        deployment: {type: string}
                        kind: {enum: [table, queue]}
                        source: {type: string}
                        waiting: {type: integer, description: "A table's unfinished runs, or the messages that have no run yet"}
                        lag_seconds: {type: number, description: The age of the oldest of them}
                        stopped: {type: [string, "null"], description: Why it waits for an operator}
                        blocked_by: {type: [integer, "null"], description: The run that stops it}
        default: {$ref: "#/components/responses/Error"}

  /v1/schedules:
    get:
      operationId: listSchedules
      summary: List the schedules and their next intervals
      parameters:
        - $ref: "#/components/parameters/deployment"
      responses:
        "200":
          description: In the order of their deployments
          content:
            application/json:
              schema:
                type: object
                required: [schedules]
                properties:
                  schedules: {type: array, items: {$ref: "#/components/schemas/Schedule"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/runs:
    get:
      operationId: listRuns
      summary: List runs
      parameters:
        - $ref: "#/components/parameters/deployment"
        - {name: state, in: query, schema: {$ref: "#/components/schemas/RunState"}}
        - {name: before, in: query, description: The last ID of the previous page, schema: {type: integer}}
        - {name: limit, in: query, schema: {type: integer, default: 100, minimum: 1, maximum: 1000}}
      responses:
        "200":
          description: Newest first
          content:
            application/json:
              schema:
                type: object
                required: [runs]
                properties:
                  runs: {type: array, items: {$ref: "#/components/schemas/Run"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/runs/summary:
    get:
      operationId: summariseRuns
      summary: Count the unfinished runs, and those that ended in the last 24 hours
      responses:
        "200":
          description: Only deployments with such runs
          content:
            application/json:
              schema:
                type: object
                required: [deployments]
                properties:
                  deployments: {type: array, items: {$ref: "#/components/schemas/RunCounts"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/runs/{id}:
    get:
      operationId: getRun
      summary: Get a run and its event
      parameters:
        - $ref: "#/components/parameters/id"
        - {name: wait, in: query, description: Seconds to wait for its end, schema: {type: integer, default: 0, maximum: 60}}
      responses:
        "200": {$ref: "#/components/responses/Run"}
        default: {$ref: "#/components/responses/Error"}

  /v1/runs/{id}/retry:
    post:
      operationId: retryRun
      summary: Repeat a failed or cancelled run
      parameters:
        - $ref: "#/components/parameters/id"
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                force: {$ref: "#/components/schemas/Force"}
      responses:
        "200": {$ref: "#/components/responses/Run"}
        default: {$ref: "#/components/responses/Error"}

  /v1/runs/{id}/cancel:
    post:
      operationId: cancelRun
      summary: Cancel a waiting or running run
      parameters:
        - $ref: "#/components/parameters/id"
      responses:
        "200": {$ref: "#/components/responses/Run"}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/retry:
    post:
      operationId: retryRuns
      summary: Repeat a deployment's failed or cancelled runs
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                state: {enum: [failed, cancelled], default: failed}
                from: {type: integer, description: The lowest ID}
                backfill: {type: boolean, default: false, description: Only the runs of backfills}
                force: {$ref: "#/components/schemas/Force"}
      responses:
        "200":
          description: The number of runs that have changed
          content: {application/json: {schema: {type: object, required: [runs], properties: {runs: {type: integer}}}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/deployments/{name}/cancel:
    post:
      operationId: cancelRuns
      summary: Cancel a deployment's runs
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                state: {enum: [waiting, running, failed], description: The default is waiting or running}
                from: {type: integer, description: The lowest ID}
                backfill: {type: boolean, default: false, description: Only the runs of backfills}
      responses:
        "200":
          description: The number of runs that have changed
          content: {application/json: {schema: {type: object, required: [runs], properties: {runs: {type: integer}}}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/logs:
    get:
      operationId: getLogs
      summary: Read log entries
      parameters:
        - $ref: "#/components/parameters/deployment"
        - {name: run, in: query, schema: {type: integer}}
        - {name: after, in: query, description: "0, or the previous `next`. Without it, the last entries.", schema: {type: integer}}
        - {name: limit, in: query, schema: {type: integer, default: 1000, minimum: 1, maximum: 10000}}
      responses:
        "200":
          description: Oldest first
          content:
            application/json:
              schema:
                type: object
                required: [entries, next]
                properties:
                  entries: {type: array, items: {$ref: "#/components/schemas/LogEntry"}}
                  next: {type: integer}
        default: {$ref: "#/components/responses/Error"}

  /v1/logs/flush:
    post:
      operationId: flushLogs
      summary: Copy the log to nilas_sys.logs now
      responses:
        "204":
          description: All entries are committed
        default: {$ref: "#/components/responses/Error"}

  /v1/containers:
    get:
      operationId: listContainers
      summary: Report what each container is doing, without waking it
      responses:
        "200":
          description: The deployed containers
          content:
            application/json:
              schema:
                type: object
                required: [containers]
                properties:
                  containers: {type: array, items: {$ref: "#/components/schemas/Container"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/sockets/{id}:
    post:
      operationId: sendToSocket
      summary: Send a message to a hibernating WebSocket
      description: Needs an admin key, or the token of one of that container's replicas. A closed socket gives 404.
      security: [{key: []}, {token: []}]
      parameters:
        - {name: id, in: path, required: true, description: The value of X-Nilas-Socket, schema: {type: string}}
      requestBody:
        description: It is sent as text, unless its type is application/octet-stream or it is not UTF-8
        content: {"*/*": {}}
      responses:
        "202":
          description: The message is queued
        default: {$ref: "#/components/responses/Error"}

  /v1/credentials:
    get:
      operationId: renewCredentials
      summary: Get new credentials for a live replica
      description: The token may have expired. The new one is `Token`, a dot and `SecretAccessKey`.
      security: [{token: []}]
      responses:
        "200":
          description: In the format of AWS container credentials, valid for an hour
          content:
            application/json:
              schema:
                type: object
                required: [AccessKeyId, SecretAccessKey, Token, Expiration]
                properties:
                  AccessKeyId: {type: string}
                  SecretAccessKey: {type: string}
                  Token: {type: string}
                  Expiration: {$ref: "#/components/schemas/Time"}
        default: {$ref: "#/components/responses/Error"}

  /v1/events:
    post:
      operationId: postEvents
      summary: Publish CloudEvents 1.0
      description: Needs a key that may write to all buckets, or a run's token. In binary mode, the attributes are `ce-` headers.
      security: [{key: []}, {token: []}]
      requestBody:
        content:
          application/cloudevents+json: {schema: {$ref: "#/components/schemas/CloudEvent"}}
          application/cloudevents-batch+json: {schema: {type: array, items: {$ref: "#/components/schemas/CloudEvent"}}}
          "*/*": {}
      responses:
        "202":
          description: The durable run for each event and subscriber
          content:
            application/json:
              schema:
                type: object
                required: [runs]
                properties:
                  runs: {type: array, items: {$ref: "#/components/schemas/Enqueued"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/hooks/{name}:
    post:
      operationId: postWebhook
      summary: Trigger a deployment's webhook
      security: [{webhookSecret: []}, {webhookSignature: []}, {gitLab: []}, {shopify: []}, {stripe: []}]
      parameters:
        - $ref: "#/components/parameters/name"
        - $ref: "#/components/parameters/idempotencyKey"
        - {name: X-GitHub-Delivery, in: header, description: Works like Idempotency-Key, schema: {type: string}}
      requestBody: {content: {"*/*": {}}}
      responses:
        "202": {$ref: "#/components/responses/Enqueued"}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases:
    get:
      operationId: listDatabases
      summary: List the databases, without waking any
      responses:
        "200":
          description: In the order of their names
          content:
            application/json:
              schema:
                type: object
                required: [databases]
                properties:
                  databases: {type: array, items: {$ref: "#/components/schemas/Database"}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: createDatabase
      summary: Create a database, and wait for its first backup
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [name]
              properties:
                name: {type: string}
                idle: {type: string, default: 5m}
                retention: {type: string, default: 7d}
                durability: {enum: [local, quorum], description: "Without it, the log has the cluster's tolerance"}
                placement: {enum: [local, kubernetes], default: local}
                memory: {type: string, default: 512MiB}
                cpu: {type: number, default: 1}
      responses:
        "200": {$ref: "#/components/responses/Database"}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}:
    get:
      operationId: getDatabase
      summary: Get a database, without waking it
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200": {$ref: "#/components/responses/Database"}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteDatabase
      summary: End its sessions and delete its directory, unless a deployment has a grant
      parameters:
        - $ref: "#/components/parameters/name"
        - {name: force, in: query, description: Also if its last commits cannot be archived, schema: {type: boolean}}
      responses:
        "200":
          description: It can be restored while its backups are kept
          content:
            application/json:
              schema:
                type: object
                required: [name, id, backups_kept_until]
                properties:
                  name: {type: string}
                  id: {type: string}
                  warning: {type: [string, "null"], description: Why a restore may lack commits}
                  backups_kept_until: {$ref: "#/components/schemas/Time"}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}/url:
    get:
      operationId: getDatabaseUrl
      summary: Get the administrator's login
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200":
          description: A postgresql:// URL with the password
          content:
            application/json:
              schema:
                type: object
                required: [url]
                properties:
                  url: {type: string}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}/alter:
    post:
      operationId: alterDatabase
      summary: Change the given options; all but the retention stop a running server
      description: The database's ID may stand in place of its name.
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                idle: {type: string}
                retention: {type: string}
                durability: {enum: [local, quorum]}
                memory: {type: string}
                cpu: {type: number}
      responses:
        "200": {$ref: "#/components/responses/Database"}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}/extensions:
    post:
      operationId: enableExtension
      summary: Create or update an installed Postgres extension
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [name]
              properties:
                name: {type: string}
                schema: {type: string, default: public}
      responses:
        "200":
          description: The database has this version
          content:
            application/json:
              schema:
                type: object
                required: [database, name, version]
                properties:
                  database: {type: string}
                  name: {type: string}
                  version: {type: string}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}/backup:
    post:
      operationId: backUpDatabase
      summary: Take a backup, and wait until its WAL is archived
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200": {$ref: "#/components/responses/Database"}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}/flush:
    post:
      operationId: flushDatabase
      summary: Wait until the bucket has a backup and every acknowledged commit
      parameters:
        - $ref: "#/components/parameters/name"
      responses:
        "200": {$ref: "#/components/responses/Database"}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}/recover:
    post:
      operationId: recoverDatabase
      summary: Rebuild its data directory from the bucket, as a new generation
      parameters:
        - $ref: "#/components/parameters/name"
        - {name: keep_directory, in: query, description: Continue from the data directory instead, schema: {type: boolean}}
      responses:
        "200": {$ref: "#/components/responses/Database"}
        default: {$ref: "#/components/responses/Error"}

  /v1/databases/{name}/restore:
    post:
      operationId: restoreDatabase
      summary: Create another database from the backups of this one, which may be deleted
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [name]
              properties:
                name: {type: string, description: The new database}
                to: {type: [string, "null"], description: A time with an offset from UTC. By default all commits are restored.}
      responses:
        "200": {$ref: "#/components/responses/Database"}
        default: {$ref: "#/components/responses/Error"}

  /v1/queues:
    get:
      operationId: listQueues
      summary: List the queues and their groups
      responses:
        "200":
          description: In the order of their names
          content:
            application/json:
              schema:
                type: object
                required: [queues]
                properties:
                  queues: {type: array, items: {$ref: "#/components/schemas/Queue"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/queues/{name}:
    delete:
      operationId: deleteQueue
      summary: Delete a queue that no deployment names
      parameters:
        - $ref: "#/components/parameters/name"
        - {name: force, in: query, description: Delete it even if it has messages, schema: {type: boolean, default: false}}
      responses:
        "200":
          description: The number of messages that it had
          content: {application/json: {schema: {type: object, required: [messages], properties: {messages: {type: integer}}}}}
        default: {$ref: "#/components/responses/Error"}

  /v1/queues/{name}/messages:
    post:
      operationId: sendMessages
      summary: Append messages, all or none
      description: The routes of a queue need a key that may write to all buckets, or the token of a run that is granted the queue.
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/name"
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [messages]
              properties:
                messages: {type: array, maxItems: 10000, description: JSON values of up to 1 MiB each}
      responses:
        "202":
          description: The messages are durable
          content:
            application/json:
              schema:
                type: object
                required: [first_offset, last_offset, replayed]
                properties:
                  first_offset: {type: integer}
                  last_offset: {type: integer}
                  replayed: {type: boolean}
        default: {$ref: "#/components/responses/Error"}

  /v1/queues/{name}/receive:
    post:
      operationId: receiveMessages
      summary: Lease a group's next batch
      description: A group that has fallen behind retention gets 410 until it seeks.
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [group]
              properties:
                group: {type: string}
                limit: {type: integer, default: 100}
                wait_seconds: {type: number, default: 0, maximum: 60}
                lease_seconds: {type: number, default: 30}
      responses:
        "200":
          description: The batch, which has no receipt if it is empty
          content:
            application/json:
              schema:
                type: object
                required: [receipt, deliveries, messages]
                properties:
                  receipt: {type: [string, "null"]}
                  deliveries: {type: integer}
                  messages: {type: array, items: {$ref: "#/components/schemas/Message"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/queues/{name}/ack:
    post:
      operationId: acknowledge
      summary: Move a group past its batch
      description: The status is 409 if the batch has been delivered again since.
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [group, receipt]
              properties:
                group: {type: string}
                receipt: {type: string}
      responses:
        "200": {$ref: "#/components/responses/Position"}
        default: {$ref: "#/components/responses/Error"}

  /v1/queues/{name}/seek:
    post:
      operationId: seek
      summary: Move a group to the start or the end
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/name"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [group, to]
              properties:
                group: {type: string}
                to: {enum: [earliest, latest]}
      responses:
        "200": {$ref: "#/components/responses/Position"}
        default: {$ref: "#/components/responses/Error"}

  /v1/queues/{name}/groups/{group}:
    delete:
      operationId: deleteGroup
      summary: Remove a consumer group
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/name"
        - {name: group, in: path, required: true, schema: {type: string}}
      responses:
        "204":
          description: The group is gone
        default: {$ref: "#/components/responses/Error"}

  /v1/state/{key}:
    get:
      operationId: getState
      summary: Read a value of a deployment
      description: A run's token reaches its own deployment's values. An admin key must name the deployment.
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/deployment"
      responses:
        "200":
          description: The value
          headers: {etag: {required: true, schema: {type: string}}}
          content: {application/json: {schema: {description: Any value}}}
        default: {$ref: "#/components/responses/Error"}
    put:
      operationId: putState
      summary: Store a value
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/deployment"
        - $ref: "#/components/parameters/ifMatch"
        - {name: If-None-Match, in: header, description: "With `*`, the key must be new", schema: {type: string}}
      requestBody:
        required: true
        content: {application/json: {schema: {description: Any value of up to 1 MiB}}}
      responses:
        "204":
          description: The value is durable
          headers: {etag: {required: true, schema: {type: string}}}
        default: {$ref: "#/components/responses/Error"}
    delete:
      operationId: deleteState
      summary: Remove a value
      security: [{key: []}, {token: []}]
      parameters:
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/deployment"
        - $ref: "#/components/parameters/ifMatch"
      responses:
        "204":
          description: The value is gone
        default: {$ref: "#/components/responses/Error"}

  /v1/feed:
    get:
      operationId: followFeed
      summary: Follow the commits of the tables that the caller may read
      security: [{key: []}, {token: []}]
      parameters:
        - {name: table, in: query, schema: {type: string}}
        - {name: after, in: query, description: The last `seq` that was received, schema: {type: integer}}
      responses:
        "200":
          description: Server-sent events, each with a `Commit` as its data
          content: {text/event-stream: {}}
        "101": {description: A WebSocket with a `Commit` in each text message}
        default: {$ref: "#/components/responses/Error"}

  /v1/workers:
    get:
      operationId: getStatus
      summary: Tell whether this process can reach Postgres
      responses:
        "200":
          description: The state, without waiting
          content:
            application/json:
              schema:
                type: object
                required: [state]
                properties:
                  state: {enum: [starting, ready, unavailable]}
                  message: {type: string, description: Why it is unavailable}
        default: {$ref: "#/components/responses/Error"}

  /v1/maintenance:
    get:
      operationId: getMaintenance
      summary: Get the maintenance status of the tables that the caller may read. It needs no Postgres.
      security: [{key: []}, {token: []}]
      parameters:
        - {name: table, in: query, schema: {type: string}, description: Only this NAMESPACE.TABLE of the built-in catalog}
        - {name: refresh, in: query, schema: {type: boolean}, description: Counts the files of tables that have changed since their last pass}
      responses:
        "200":
          description: A figure is null if it is not known.
          content:
            application/json:
              schema:
                type: object
                required: [is_on, problems, tables]
                properties:
                  is_on: {type: boolean}
                  problems: {type: array, items: {type: string}, description: Failures that concern no single table}
                  tables:
                    type: array
                    items:
                      type: object
                      properties:
                        table: {type: string}
                        catalog: {type: string}
                        namespace: {type: array, items: {type: string}}
                        name: {type: string}
                        state: {enum: [idle, pending, blocked, daily, "off"]}
                        data_files: {type: [integer, "null"]}
                        small_files: {type: [integer, "null"]}
                        snapshots: {type: [integer, "null"]}
                        history_since: {type: [string, "null"], format: date-time}
                        reclaimable_bytes: {type: [integer, "null"]}
                        maintained_at: {type: [string, "null"], format: date-time}
                        overdue_seconds: {type: integer}
                        held_up_by: {type: array, items: {type: string}}
                        needs_adoption: {type: boolean, description: "Whether maintenance waits for `nilas catalog adopt`"}
        default: {$ref: "#/components/responses/Error"}

  /v1/sandbox:
    get:
      operationId: getSandbox
      summary: Tell what this process's machine can enforce
      responses:
        "200":
          description: The findings
          content:
            application/json:
              schema:
                type: object
                required: [mode, isolated, limits, warnings]
                properties:
                  mode: {enum: [required, auto, "off"]}
                  isolated: {type: boolean}
                  limits: {type: boolean}
                  warnings: {$ref: "#/components/schemas/Strings"}
        default: {$ref: "#/components/responses/Error"}

components:
  securitySchemes:
    key: {type: http, scheme: basic, description: An access key of the node and its secret}
    token: {type: http, scheme: bearer, description: The NILAS_TOKEN of a run or replica}
    webhookSecret: {type: http, scheme: bearer, description: The webhook's secret}
    webhookSignature: {type: apiKey, in: header, name: X-Hub-Signature-256, description: "`sha256=` and the body's HMAC under the secret"}
    gitLab: {type: apiKey, in: header, name: X-Gitlab-Token, description: The webhook's secret}
    shopify: {type: apiKey, in: header, name: X-Shopify-Hmac-Sha256, description: The body's HMAC in Base64}
    stripe: {type: apiKey, in: header, name: Stripe-Signature, description: "`t=TIME,v1=` and the HMAC of `TIME.BODY`"}

  parameters:
    name: {name: name, in: path, required: true, schema: {type: string}}
    id: {name: id, in: path, required: true, schema: {type: integer}}
    key: {name: key, in: path, required: true, schema: {type: string}}
    deployment: {name: deployment, in: query, schema: {type: string}}
    idempotencyKey: {name: Idempotency-Key, in: header, description: A repeat with this key adds nothing, schema: {type: string}}
    ifMatch: {name: If-Match, in: header, description: The ETag that the value must have, schema: {type: string}}

  requestBodies:
    Code:
      description: An uncompressed tar archive of regular files, with deployment.toml at its top
      required: true
      content: {application/x-tar: {}}

  responses:
    Revision:
      description: The deployment's newest revision
      content: {application/json: {schema: {$ref: "#/components/schemas/Revision"}}}
    Run:
      description: The run as it is now
      content: {application/json: {schema: {$ref: "#/components/schemas/Run"}}}
    Database:
      description: The database as it is now
      content: {application/json: {schema: {$ref: "#/components/schemas/Database"}}}
    Enqueued:
      description: The run is durable
      content: {application/json: {schema: {$ref: "#/components/schemas/Enqueued"}}}
    Position:
      description: The offset after which the group continues
      content: {application/json: {schema: {type: object, required: [position], properties: {position: {type: integer}}}}}
    Error:
      description: "The status for each kind, in their order: 400, 401, 403, 404, 409, 410, 412, 413, 429, 500, 502, 503"
      content: {application/json: {schema: {$ref: "#/components/schemas/Error"}}}

  schemas:
    Strings: {type: array, items: {type: string}}
    Time: {type: string, format: date-time}
    OptionalTime: {type: [string, "null"], format: date-time}
    Force: {type: boolean, default: false, description: Run even if an earlier attempt's idempotency keys may have expired}
    Catchup: {enum: [none, sequential, parallel]}
    RunState: {enum: [waiting, running, succeeded, failed, cancelled]}
    CloudEvent: {type: object, required: [specversion, id, source, type]}
    Error:
      type: object
      required: [kind, message]
      properties:
        kind: {enum: [invalid_input, unauthenticated, forbidden, not_found, conflict, gone, precondition_failed, too_large, queue_full, internal, container_failed, unavailable]}
        message: {type: string}
    Revision:
      type: object
      required: [sequence, name, revision, action, state, record, code, author, created_at]
      properties:
        sequence: {type: integer, description: Counts the changes of all deployments}
        name: {type: string}
        revision: {type: integer}
        action: {enum: [deploy, pause, resume, rollback, undeploy, recover]}
        state: {enum: [active, paused, undeployed]}
        record: {$ref: "#/components/schemas/Record"}
        code: {type: string, description: The SHA-256 of the stored archive}
        author: {type: string, description: An access key}
        created_at: {$ref: "#/components/schemas/Time"}
        stopped: {type: string, description: Why one of its subscriptions waits for an operator}
        incomplete: {type: string, description: What its outputs may lack although it keeps running}
        changed: {type: boolean, description: Whether this request has added the revision}
        url: {type: string, description: "After a change, where the gateway serves a container"}
        warnings: {$ref: "#/components/schemas/Strings"}
        cancelled:
          type: object
          description: The runs that undeploying a worker has cancelled
          properties: {waiting: {type: integer}, running: {type: integer}}
    Record:
      type: object
      required: [name, kind, main, placement, network, secrets, env, timeout_ms, memory_bytes, cpu, attempts, concurrency, triggers, outputs, grants]
      properties:
        name: {type: string}
        kind: {enum: [worker, container, database]}
        main: {type: string}
        placement: {enum: [local, kubernetes]}
        network: {enum: [isolated, host]}
        secrets: {$ref: "#/components/schemas/Strings"}
        env: {type: object, additionalProperties: {type: string}}
        timeout_ms: {type: integer}
        memory_bytes: {type: integer}
        cpu: {type: number}
        attempts: {type: integer}
        concurrency: {type: integer}
        position_name: {type: string, description: "The name in the worker's positions and idempotency keys, if that is not its own"}
        follow_redo: {type: boolean, description: Present if it is true}
        lookback_ms: {type: integer, description: Present if `lookback` is set}
        time_columns: {type: object, additionalProperties: {type: [string, "null"]}, description: "By table, if any is set. Null stands for `false`."}
        triggers: {type: array, items: {$ref: "#/components/schemas/Trigger"}}
        outputs: {type: object, additionalProperties: {$ref: "#/components/schemas/Output"}}
        grants: {$ref: "#/components/schemas/Grants"}
        container: {$ref: "#/components/schemas/ContainerRecord"}
        database: {type: object, description: The settings of a database}
    Container:
      type: object
      required: [name, revision, placement, shape, state, suspension, in_flight, waiting, error, replicas]
      properties:
        name: {type: string}
        revision: {type: integer}
        placement: {enum: [local, kubernetes]}
        shape: {enum: [stateless, stateful]}
        state: {enum: [asleep, starting, running, stopping, frozen, snapshot, paused, failing]}
        suspension: {enum: [snapshot, freeze, none, null], description: What on_idle = "suspend" does here}
        in_flight: {type: integer}
        waiting: {type: integer}
        error: {type: [string, "null"]}
        replicas: {type: array, items: {$ref: "#/components/schemas/Replica"}}
    Replica:
      type: object
      required: [id, revision, state, in_flight, memory_bytes, cpu]
      properties:
        id: {type: string}
        revision: {type: integer}
        state: {enum: [queued, starting, ready, unhealthy, idle, draining, stopping, suspending, frozen]}
        in_flight: {type: integer}
        memory_bytes: {type: integer, description: Its reservation}
        cpu: {type: number, description: "Its reservation, in cores"}
    ContainerRecord:
      type: object
      required: [image, files, command, port, health, shape, replicas_max, requests_per_replica, idle_ms, public, writable, volume, on_idle, websockets]
      properties:
        image:
          type: [object, "null"]
          required: [reference, digest]
          properties:
            reference: {type: string}
            digest: {type: string}
            user: {type: integer}
        files: {type: [string, "null"], description: The SHA-256 of the code without deployment.toml}
        command: {$ref: "#/components/schemas/Strings"}
        port: {type: integer}
        health: {type: [string, "null"]}
        shape: {enum: [stateless, stateful]}
        replicas_max: {type: integer}
        requests_per_replica: {type: integer}
        idle_ms: {type: integer}
        public: {type: boolean}
        callers: {$ref: "#/components/schemas/Strings"}
        writable: {$ref: "#/components/schemas/Strings"}
        volume: {type: [string, "null"]}
        on_idle: {enum: [suspend, stop]}
        websockets: {enum: [proxy, hibernate]}
        health_host: {type: string}
        session_affinity: {type: boolean, default: false}
    Trigger:
      type: object
      required: [kind]
      properties:
        kind: {enum: [cron, webhook, event, queue], description: Decides which other fields are present}
        cron: {type: string}
        timezone: {type: string}
        start: {$ref: "#/components/schemas/OptionalTime"}
        catchup: {$ref: "#/components/schemas/Catchup"}
        secret: {type: string, description: The name of the webhook's secret}
        event_type: {type: string}
        source: {type: [string, "null"]}
        subject: {type: [string, "null"]}
        queue: {type: string}
        batch: {type: integer}
        wait_ms: {type: integer}
        existing: {type: boolean}
    Output:
      type: object
      required: [table, columns]
      properties:
        table: {type: string}
        columns: {$ref: "#/components/schemas/Strings"}
        mode: {type: string, enum: [append, replace, replace_interval, merge], default: append}
        key: {$ref: "#/components/schemas/Strings"}
        interval_column: {type: string}
        partition_by: {$ref: "#/components/schemas/Strings"}
        new_columns: {type: boolean, default: false}
    Folders:
      type: array
      items: {type: object, required: [bucket, prefix], properties: {bucket: {type: string}, prefix: {type: string}}}
    Grants:
      type: object
      required: [read, write, queues, hosts]
      properties:
        read: {$ref: "#/components/schemas/Strings"}
        write: {$ref: "#/components/schemas/Strings"}
        queues: {$ref: "#/components/schemas/Strings"}
        databases: {$ref: "#/components/schemas/Strings"}
        read_files: {$ref: "#/components/schemas/Folders"}
        write_files: {$ref: "#/components/schemas/Folders"}
        hosts: {type: array, items: {type: object, required: [name, port], properties: {name: {type: string}, port: {type: integer}}}}
    CheckStep:
      type: object
      required: [name, problems]
      properties:
        name: {type: string}
        problems: {$ref: "#/components/schemas/Strings"}
    Schedule:
      type: object
      required: [deployment, cron, timezone, catchup, paused, interval_start, next_tick, blocked_by]
      properties:
        deployment: {type: string}
        cron: {type: string}
        timezone: {type: string}
        catchup: {$ref: "#/components/schemas/Catchup"}
        paused: {type: boolean}
        interval_start: {$ref: "#/components/schemas/Time"}
        next_tick: {$ref: "#/components/schemas/Time"}
        blocked_by: {type: [integer, "null"], description: The failed or cancelled run for which a sequential schedule waits}
    Enqueued:
      type: object
      required: [id, is_new]
      properties:
        id: {type: integer}
        is_new: {type: boolean, description: False if the same event has made this run before}
    Run:
      type: object
      required: [id, deployment, trigger, state, attempt, revision, created_at, run_at, started_at, finished_at, interval_start, interval_end, error]
      properties:
        id: {type: integer}
        deployment: {type: string}
        trigger: {enum: [cron, webhook, event, queue, manual]}
        state: {$ref: "#/components/schemas/RunState"}
        attempt: {type: integer, description: The number of attempts that have started}
        revision: {type: [integer, "null"]}
        created_at: {$ref: "#/components/schemas/Time"}
        run_at: {$ref: "#/components/schemas/Time"}
        started_at: {$ref: "#/components/schemas/OptionalTime"}
        finished_at: {$ref: "#/components/schemas/OptionalTime"}
        interval_start: {$ref: "#/components/schemas/OptionalTime"}
        interval_end: {$ref: "#/components/schemas/OptionalTime"}
        error: {type: [string, "null"]}
        event: {$ref: "#/components/schemas/CloudEvent"}
    RunCounts:
      type: object
      required: [deployment, waiting, running, succeeded, failed, cancelled, oldest_waiting_seconds]
      properties:
        deployment: {type: string}
        waiting: {type: integer}
        running: {type: integer}
        succeeded: {type: integer}
        failed: {type: integer}
        cancelled: {type: integer}
        set_aside: {type: integer, description: Failed runs of queue triggers of any age}
        retrying: {type: integer, description: Unfinished runs whose last attempt has failed}
        oldest_waiting_seconds: {type: number}
    LogEntry:
      type: object
      required: [seq, time, deployment, run, attempt, kind, message]
      properties:
        seq: {type: integer}
        time: {$ref: "#/components/schemas/Time"}
        deployment: {type: string}
        run: {type: [integer, "null"]}
        attempt: {type: [integer, "null"]}
        instance: {type: string, description: "The replica or database server, if there is no run"}
        kind: {enum: [start, log, warning, commit, error, end]}
        message: {type: string}
    Queue:
      type: object
      required: [name, first_offset, last_offset, groups]
      properties:
        name: {type: string}
        first_offset: {type: integer}
        last_offset: {type: integer}
        groups: {type: array, items: {$ref: "#/components/schemas/Group"}}
    Database:
      type: object
      required: [name, id, generation, idle_ms, retention_ms, durability, placement, memory_bytes, cpu, state, error, connections, wal,
        last_backup_at, granted_to]
      properties:
        name: {type: string}
        id: {type: string}
        generation: {type: integer, description: Rises with each recovery}
        idle_ms: {type: integer}
        retention_ms: {type: integer}
        durability: {enum: [local, quorum], description: The least that it gets}
        follows_cluster: {type: boolean, description: "That no durability was chosen, so its log has the cluster's tolerance"}
        placement: {enum: [local, kubernetes]}
        memory_bytes: {type: integer}
        cpu: {type: number}
        state: {enum: [asleep, starting, running, stopping, failed]}
        error: {type: [string, "null"], description: "Why the last start or server failed, or why commits wait"}
        warning: {type: [string, "null"], description: "That it has no backup, or that this recovery or restore may lack commits"}
        connections: {type: integer, description: Including clients that wait for a start}
        wal: {enum: [streaming, archiving, null], description: Null if the node's settings do not allow its durability}
        last_backup_at: {$ref: "#/components/schemas/OptionalTime"}
        granted_to: {$ref: "#/components/schemas/Strings"}
    Group:
      type: object
      required: [name, position, waiting, leased]
      properties:
        name: {type: string, description: "For a trigger, `worker:` and the deployment's name"}
        position: {type: integer}
        waiting: {type: integer}
        leased: {type: boolean}
    Message:
      type: object
      required: [offset, sent_at, body]
      properties:
        offset: {type: integer}
        sent_at: {$ref: "#/components/schemas/Time"}
        body: {}
    Commit:
      type: object
      required: [seq, table, table_uuid, snapshot_id, parent_snapshot_id, operation, committed_at, reset]
      properties:
        seq: {type: integer}
        table: {type: string}
        table_uuid: {type: string}
        snapshot_id: {type: [string, "null"]}
        parent_snapshot_id: {type: [string, "null"]}
        operation: {type: string}
        committed_at: {$ref: "#/components/schemas/Time"}
        reset: {type: boolean, description: The table's history does not lead here from the previous entry}
