openapi: 3.1.0
info:
  title: Nilas SQL API
  version: "1"
  description: The HTTP routes of nilas-query. Snapshot IDs are strings. A failure after the first rows aborts the response.
  license: {name: Apache-2.0, identifier: Apache-2.0}
servers:
  - url: http://127.0.0.1:9003
security: [{key: []}, {signature: []}, {token: []}]

paths:
  /v1/query:
    post:
      operationId: query
      summary: Run one SQL statement
      description: A write returns one row with the columns `rows` and `snapshot_id`. DDL returns no column.
      parameters:
        - $ref: "#/components/parameters/escapeFormulas"
        - $ref: "#/components/parameters/cacheControl"
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [sql]
              properties:
                sql: {type: string}
                params:
                  description: Values for `$1`, `$2` and so on. A number is exact unless it has an exponent.
                  type: array
                  items:
                    type: ["null", boolean, number, string, array, object]
                    items: {type: [number, string]}
                    required: [type, value]
                    properties:
                      type: {type: string, enum: [date, time, timestamp, timestamptz, double, varbinary]}
                      value: {type: [string, array], items: {type: string}}
                catalog: {type: string, description: The catalog of tables that are named without one}
                schema: {type: string, description: The namespace of tables that are named without one}
                read_only: {type: boolean, default: false, description: Refuse a statement that changes anything. A result in Parquet implies it.}
      responses:
        "200":
          description: The result, in the format that `Accept` selects
          headers:
            x-nilas-read-only: {required: true, schema: {type: boolean}, description: Whether the statement only read}
            x-nilas-query-id: {required: true, schema: {type: string}}
          content:
            application/json: {schema: {$ref: "#/components/schemas/Result"}}
            application/x-ndjson: {}
            text/csv: {}
            application/vnd.apache.arrow.stream: {}
            application/vnd.apache.parquet: {}
        default: {$ref: "#/components/responses/Error"}

  /v1/queries:
    get:
      operationId: listQueries
      summary: List the caller's queries in this process
      responses:
        "200":
          description: Queued and running queries
          content:
            application/json:
              schema:
                type: object
                required: [queries]
                properties:
                  queries: {type: array, items: {$ref: "#/components/schemas/Query"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/queries/{id}:
    delete:
      operationId: cancelQuery
      summary: Cancel one of the caller's queries
      parameters:
        - {name: id, in: path, required: true, schema: {type: string}}
      responses:
        "204": {description: Cancelled. A write that was already committing may still succeed.}
        default: {$ref: "#/components/responses/Error"}

  /v1/ingest/{name}:
    post:
      operationId: ingest
      summary: Append a CSV, JSON, Parquet or Excel file, or files in a bucket, in one commit
      description: The file may be gzipped. What no parameter says is detected from its content.
      parameters:
        - $ref: "#/components/parameters/table"
        - $ref: "#/components/parameters/idempotencyKey"
        - {name: format, in: query, schema: {type: string, enum: [csv, json, jsonl, parquet, xlsx]}}
        - {name: create, in: query, schema: {type: boolean, default: false}, description: Create a missing table and its namespace}
        - {name: delimiter, in: query, schema: {type: string}, description: One ASCII character or `tab`}
        - {name: encoding, in: query, schema: {type: string}, description: A name such as `windows-1250`}
        - {name: header, in: query, schema: {type: string}, description: "`true`, `false` or the header's line number"}
        - {name: "null", in: query, schema: {type: string}, description: The text of a null}
        - {name: decimal, in: query, schema: {type: string, enum: [".", ","]}}
        - {name: date_format, in: query, schema: {type: string}, description: A strftime pattern such as `%d/%m/%Y`}
        - {name: quote, in: query, schema: {type: string}, description: "`double`, `single` or `none`"}
        - {name: escape, in: query, schema: {type: string}, description: "`quote` or `backslash`"}
        - {name: comment, in: query, schema: {type: string}, description: Lines that start with this character are skipped}
        - {name: short_rows, in: query, schema: {type: boolean, default: false}, description: Missing fields at the end of a row are null}
        - {name: text, in: query, schema: {type: string}, description: "Columns of a new table that stay text, separated by commas, or `*`"}
        - {name: sheet, in: query, schema: {type: string}, description: The name or number of a workbook's sheet}
        - {name: range, in: query, schema: {type: string}, description: "The cells of the sheet, such as `B3:F200` or `B3:F`"}
        - {name: source, in: query, schema: {type: string}, description: "A path or glob such as `s3://lake/in/*.csv`, in place of a body"}
      requestBody:
        required: false
        content:
          application/octet-stream: {}
      responses:
        "200":
          description: The commit, and how the file was read
          content:
            application/json: {schema: {$ref: "#/components/schemas/Ingest"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/transaction:
    post:
      operationId: transaction
      summary: Load files into several tables as one unit
      description: The body is a line of JSON with `writes`, as the manual describes them, and then the bytes of their files.
      parameters:
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        required: true
        content:
          application/octet-stream: {}
      responses:
        "200":
          description: The result of each write
          content:
            application/json:
              schema:
                type: object
                required: [writes]
                properties:
                  writes:
                    type: array
                    items:
                      type: object
                      required: [table, rows, snapshot_id, replayed, discarded, columns]
                      properties:
                        table: {type: string}
                        rows: {type: integer, description: The rows that were added}
                        snapshot_id: {type: [string, "null"]}
                        replayed: {type: boolean}
                        discarded: {type: boolean, description: An earlier request completed the transaction with other rows}
                        columns: {type: array, items: {type: string}, description: "Those of the files, if they were read"}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/snapshot:
    get:
      operationId: getSnapshot
      summary: Get a table's columns and current snapshot
      parameters:
        - $ref: "#/components/parameters/table"
        - $ref: "#/components/parameters/cacheControl"
      responses:
        "200":
          description: The snapshot's fields are null if the table has none.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Snapshot"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/maintenance:
    get:
      operationId: getMaintenance
      summary: Get a table's files, history and maintenance state
      parameters:
        - $ref: "#/components/parameters/table"
      responses:
        "200":
          description: The table's entry in the platform's `/v1/maintenance`, or null outside the built-in catalog
          content:
            application/json: {schema: {type: [object, "null"]}}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/maintenance/inspect:
    post:
      operationId: inspectTable
      summary: Count a table's files and snapshots
      description: Only for nilas-platform of the same release.
      parameters:
        - $ref: "#/components/parameters/table"
      requestBody:
        content:
          application/json: {schema: {type: object}}
      responses:
        "200":
          description: The outcome
          content:
            application/json: {schema: {type: object}}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/maintenance/reclaim:
    post:
      operationId: reclaimTable
      summary: Expire the snapshots and delete the files that are due
      description: Only for nilas-platform of the same release.
      parameters:
        - $ref: "#/components/parameters/table"
      requestBody:
        content:
          application/json: {schema: {type: object}}
      responses:
        "200":
          description: The outcome
          content:
            application/json: {schema: {type: object}}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/maintenance/compact:
    post:
      operationId: compactTable
      summary: Compact the files that are due
      description: Only for nilas-platform of the same release.
      parameters:
        - $ref: "#/components/parameters/table"
      requestBody:
        content:
          application/json: {schema: {type: object}}
      responses:
        "200":
          description: The outcome
          content:
            application/json: {schema: {type: object}}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/rows:
    get:
      operationId: getRows
      summary: Get a page of a table's rows
      parameters:
        - $ref: "#/components/parameters/table"
        - {name: columns, in: query, schema: {type: string}, description: "Column names separated by commas, optionally in double quotes"}
        - {name: filter, in: query, schema: {type: string}, description: A SQL condition without subqueries}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000000, default: 1000}}
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/escapeFormulas"
        - $ref: "#/components/parameters/cacheControl"
      responses:
        "200": {$ref: "#/components/responses/Page"}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/delta:
    get:
      operationId: getDelta
      summary: Get a page of the rows that commits deleted and inserted
      description: The last columns are `_change_type` and `_commit_snapshot_id`. A `since` that has expired, is unrelated or has a column that was replaced gets 410.
      parameters:
        - $ref: "#/components/parameters/table"
        - {name: since, in: query, schema: {type: string}, description: The snapshot that the client has. By default it has no rows.}
        - {name: until, in: query, schema: {type: string}, description: The last commit to return. By default the current snapshot.}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000000, default: 10000}}
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/escapeFormulas"
        - $ref: "#/components/parameters/cacheControl"
      responses:
        "200": {$ref: "#/components/responses/Page"}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/delta/times:
    post:
      operationId: getDeltaTimes
      summary: Get the times of the rows that commits deleted and inserted
      description: Only for nilas-platform of the same release.
      parameters:
        - $ref: "#/components/parameters/table"
      requestBody:
        content:
          application/json: {schema: {type: object}}
      responses:
        "200":
          description: Up to 1,000 `ranges` of seconds that contain the values of a column, and `has_nulls`
          content:
            application/json: {schema: {type: object}}
        default: {$ref: "#/components/responses/Error"}

  /v1/tables/{name}/commit:
    post:
      operationId: commitRows
      summary: Append JSON rows in one commit
      parameters:
        - $ref: "#/components/parameters/table"
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [rows]
              properties:
                rows: {type: array, items: {type: object, description: Values by column name}}
      responses:
        "200":
          description: The commit
          content:
            application/json: {schema: {$ref: "#/components/schemas/Commit"}}
        default: {$ref: "#/components/responses/Error"}

  /v1/graph/neighbors:
    post:
      operationId: graphNeighbors
      summary: Get the edges of some nodes
      parameters:
        - $ref: "#/components/parameters/escapeFormulas"
        - $ref: "#/components/parameters/cacheControl"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [table, source, target, nodes]
              properties:
                table: {$ref: "#/components/schemas/EdgeTable"}
                source: {type: string}
                target: {type: string}
                weight: {type: string}
                direction: {$ref: "#/components/schemas/Direction"}
                filter: {type: string}
                limit: {type: integer, minimum: 1}
                nodes: {type: [array, integer, string], items: {type: [integer, string]}}
                columns: {type: array, items: {type: string}}
      responses:
        "200": {$ref: "#/components/responses/Traversal"}
        default: {$ref: "#/components/responses/Error"}

  /v1/graph/hops:
    post:
      operationId: graphHops
      summary: Get the nodes within some hops, as `node` and `distance`
      parameters:
        - $ref: "#/components/parameters/escapeFormulas"
        - $ref: "#/components/parameters/cacheControl"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [table, source, target, nodes, hops]
              properties:
                table: {$ref: "#/components/schemas/EdgeTable"}
                source: {type: string}
                target: {type: string}
                weight: {type: string}
                direction: {$ref: "#/components/schemas/Direction"}
                filter: {type: string}
                limit: {type: integer, minimum: 1}
                nodes: {type: [array, integer, string], items: {type: [integer, string]}}
                hops: {type: integer, minimum: 1, maximum: 16}
      responses:
        "200": {$ref: "#/components/responses/Traversal"}
        default: {$ref: "#/components/responses/Error"}

  /v1/graph/paths:
    post:
      operationId: graphPaths
      summary: Get the cheapest loopless paths between two nodes, as `path`, `hops` and `cost`
      parameters:
        - $ref: "#/components/parameters/escapeFormulas"
        - $ref: "#/components/parameters/cacheControl"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [table, source, target, from, to]
              properties:
                table: {$ref: "#/components/schemas/EdgeTable"}
                source: {type: string}
                target: {type: string}
                weight: {type: string}
                direction: {$ref: "#/components/schemas/Direction"}
                filter: {type: string}
                limit: {type: integer, minimum: 1}
                from: {type: [integer, string]}
                to: {type: [integer, string]}
                k: {type: integer, minimum: 1, maximum: 10, default: 1}
      responses:
        "200": {$ref: "#/components/responses/Traversal"}
        default: {$ref: "#/components/responses/Error"}

  /healthz:
    get:
      operationId: getHealth
      summary: Check that the process responds
      security: []
      responses:
        "200": {description: It responds., content: {text/plain: {}}}

  /metrics:
    get:
      operationId: getMetrics
      summary: Get the metrics in the Prometheus text format
      security: [{adminToken: []}, {}]
      responses:
        "200": {description: The metrics, content: {text/plain: {}}}
        "401": {description: The admin token is missing or wrong., content: {text/plain: {}}}
        "403": {description: No admin token is set and the address is not loopback., content: {text/plain: {}}}

components:
  securitySchemes:
    key: {type: http, scheme: basic, description: An access key of the node and its secret}
    signature: {type: apiKey, in: header, name: Authorization, description: AWS Signature Version 4 for the service s3}
    token: {type: http, scheme: bearer, description: A token that the catalog accepts}
    adminToken: {type: http, scheme: bearer, description: The value of server.admin_token}

  parameters:
    table: {name: name, in: path, required: true, schema: {type: string}, description: "`namespace.table` or `catalog.namespace.table`"}
    cursor: {name: cursor, in: query, schema: {type: string}, description: The previous page's `next_cursor`}
    escapeFormulas:
      name: escape_formulas
      in: query
      schema: {type: boolean, default: false}
      description: In CSV, put an apostrophe before text that a spreadsheet would run as a formula.
    cacheControl: {name: Cache-Control, in: header, schema: {type: string}, description: "`no-cache` revalidates cached tables."}
    idempotencyKey:
      name: Idempotency-Key
      in: header
      schema: {type: string, minLength: 1, maxLength: 255}
      description: A repeated write gets the first result. The same key with another request gets 409.

  responses:
    Error:
      description: An error. 429 and 503 have `Retry-After`.
      content:
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    Page:
      description: A page, in the format that `Accept` selects. It can be short or empty although there is a next one.
      headers:
        x-nilas-query-id: {required: true, schema: {type: string}}
        x-nilas-snapshot-id: {schema: {type: string}}
        x-nilas-schema-id: {required: true, schema: {type: integer}}
        x-nilas-next-cursor: {schema: {type: string}, description: Absent on the last page}
      content:
        application/json: {schema: {$ref: "#/components/schemas/Result"}}
        application/x-ndjson: {}
        text/csv: {}
        application/vnd.apache.arrow.stream: {}
        application/vnd.apache.parquet: {}
    Traversal:
      description: The result, in the format that `Accept` selects
      headers:
        x-nilas-query-id: {required: true, schema: {type: string}}
        x-nilas-truncated: {required: true, schema: {type: boolean}}
      content:
        application/json: {schema: {$ref: "#/components/schemas/Result"}}
        application/x-ndjson: {}
        text/csv: {}
        application/vnd.apache.arrow.stream: {}
        application/vnd.apache.parquet: {}

  schemas:
    EdgeTable: {type: string, description: "A table with an edge in each row. `@name` selects a branch, a tag or a snapshot ID."}
    Direction: {type: string, enum: [out, in, both], default: out}
    SnapshotId: {type: [string, "null"]}
    Columns:
      type: array
      items:
        type: object
        required: [name, type]
        properties:
          name: {type: string}
          type: {type: string, description: "As in SQL: `bigint`, `decimal(9,2)`, `array<varchar>`"}
          nullable: {type: boolean, description: Only from `snapshot`}
    Result:
      type: object
      required: [id, columns, rows, snapshots, statistics]
      properties:
        id: {type: string}
        columns: {$ref: "#/components/schemas/Columns"}
        rows: {type: array, items: {type: array, items: {}}}
        snapshots:
          type: array
          items:
            type: object
            required: [table, snapshot_id]
            properties:
              table: {type: string}
              snapshot_id: {$ref: "#/components/schemas/SnapshotId"}
        statistics:
          type: object
          required: [rows, elapsed_ms, files_read, bytes_read]
          properties:
            rows: {type: integer}
            elapsed_ms: {type: integer}
            files_read: {type: integer}
            bytes_read: {type: integer}
        snapshot_id: {type: [string, "null"], description: Only in a page. It is the `since` of the next `delta`.}
        schema_id: {type: integer, description: Only in a page. It changes with the table's columns.}
        next_cursor: {type: [string, "null"], description: Only in a page. It is null in the last one.}
        truncated: {type: boolean, description: Only in a traversal. Whether `limit` cut the rows.}
    Query:
      type: object
      required: [id, sql, state, elapsed_ms, files_read, bytes_read, rows]
      properties:
        id: {type: string}
        sql: {type: string, description: The first 4 KiB of the statement or the request's method and path}
        state: {type: string, enum: [queued, running]}
        elapsed_ms: {type: integer}
        files_read: {type: integer}
        bytes_read: {type: integer}
        rows: {type: integer}
        index_build:
          description: The vectors that an index build has inserted. Other queries lack it.
          type: object
          required: [done, total]
          properties:
            done: {type: integer}
            total: {type: integer}
    Snapshot:
      type: object
      required: [table, format_version, columns, schema_id, snapshot_id, parent_snapshot_id, sequence_number, timestamp_ms, operation, summary]
      properties:
        table: {type: string}
        format_version: {type: integer}
        columns: {$ref: "#/components/schemas/Columns"}
        schema_id: {type: integer}
        snapshot_id: {$ref: "#/components/schemas/SnapshotId"}
        parent_snapshot_id: {$ref: "#/components/schemas/SnapshotId"}
        sequence_number: {type: [integer, "null"]}
        timestamp_ms: {type: [integer, "null"]}
        operation: {type: [string, "null"]}
        summary: {type: object, additionalProperties: {type: string}}
    Commit:
      type: object
      required: [table, rows, snapshot_id, replayed]
      properties:
        table: {type: string}
        rows: {type: integer}
        snapshot_id: {$ref: "#/components/schemas/SnapshotId"}
        replayed: {type: boolean, description: Whether an earlier request with the same key made the commit}
    Ingest:
      type: object
      required: [table, rows, snapshot_id, replayed, created, detected, columns]
      properties:
        table: {type: string}
        rows: {type: integer}
        snapshot_id: {$ref: "#/components/schemas/SnapshotId"}
        replayed: {type: boolean}
        created: {type: boolean}
        columns: {$ref: "#/components/schemas/Columns"}
        detected:
          type: object
          required: [format, notes]
          properties:
            format: {type: string, enum: [csv, json, jsonl, parquet, xlsx]}
            files: {type: integer, description: The files read from a bucket. All other fields but the notes describe the first.}
            compression: {type: string}
            encoding: {type: string}
            sheet: {type: string}
            delimiter: {type: string}
            header: {type: boolean}
            header_line: {type: [integer, "null"]}
            decimal: {type: string}
            empty_rows: {type: integer}
            notes: {type: array, items: {type: string}, description: What a person should check}
    Error:
      type: object
      required: [kind, message]
      properties:
        kind:
          type: string
          enum: [unauthenticated, forbidden, invalid_sql, invalid_input, unsupported, limit_exceeded, not_found, conflict, gone,
                 queue_full, cancelled, unavailable, internal]
        message: {type: string}
        snapshot_id:
          description: Only in the 409 for an `Idempotency-Key` that a different request has used. That request committed this snapshot.
          type: string
        position:
          description: The place in the statement or file. Both numbers start at 1.
          type: object
          required: [line, column]
          properties:
            line: {type: integer}
            column: {type: integer}
