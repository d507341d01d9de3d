// Responds to each request with the result of a query. The platform starts as many of these as the requests need.

import { createServer } from "node:http";

import { connect } from "nilas";

const client = connect();

const server = createServer(async (request, response) => {
  try {
    // To read a table, name it in deployment.toml: grants = { read = ["example.orders"] }.
    const rows = await client.sql("SELECT 'hello' AS greeting, $1 AS path", [request.url]);
    const body = JSON.stringify(rows, (_, value) => (typeof value === "bigint" ? String(value) : value));
    response.writeHead(200, { "content-type": "application/json" }).end(body);
  } catch (error) {
    console.error(error);
    response.writeHead(500).end();
  }
});
server.listen(Number(process.env.PORT), process.env.HOST);
