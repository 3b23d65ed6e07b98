// node node_server.js PORT WORK_MS: a gRPC server on one event loop. Any method blocks the loop for WORK_MS,
// and answers with the port. On SIGTERM, the server finishes its open calls.
"use strict";
const http2 = require("http2");
const [port, workMs] = process.argv.slice(2);
const neverSet = new Int32Array(new SharedArrayBuffer(4));
const message = Buffer.from([0x0a, port.length, ...Buffer.from(port)]); // a google.protobuf.StringValue
const answer = Buffer.from([0, 0, 0, 0, message.length, ...message]);
const sessions = new Set();
const server = http2.createServer();

server.on("session", (session) => {
  sessions.add(session);
  session.on("close", () => sessions.delete(session));
});

server.on("stream", (stream) => {
  stream.on("error", () => {}); // the caller has given up
  stream.resume().on("end", () => {
    Atomics.wait(neverSet, 0, 0, Number(workMs)); // like synchronous work, but it needs no CPU
    if (stream.destroyed || stream.closed) return;
    stream.respond({ ":status": 200, "content-type": "application/grpc" }, { waitForTrailers: true });
    stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" })).end(answer);
  });
});

process.on("SIGTERM", () => {
  server.close();
  sessions.forEach((session) => session.close());
});

server.listen(Number(port), "127.0.0.1");
