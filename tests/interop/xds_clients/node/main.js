// An xds:/// client and server. tests/support/other_programs/xds_clients.py describes the commands.
const http2 = require("node:http2");
const readline = require("node:readline");
const grpc = require("@grpc/grpc-js");
const xds = require("@grpc/grpc-js-xds");

const encode = (text) => Buffer.from(text);
const decode = (bytes) => bytes; // a server takes an empty string for a missing request
const KEEP_ALIVES = {
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": Number(process.env.PING_TIMEOUT_MS ?? 20_000),
  "grpc.keepalive_permit_without_calls": 1,
};

// grpc-js would cut the open calls of a draining connection when a keep-alive PING is due.
// docs/reference/data-planes.md has the cause.
function skipPingsWhileDraining() {
  const connect = http2.connect;
  http2.connect = (...args) => {
    const session = connect(...args);
    const ping = session.ping.bind(session);
    session.ping = (done) => (session.closed ? Boolean(setImmediate(done)) : ping(done));
    return session;
  };
}

function answer({ metadata }, reply) {
  setTimeout(reply, Number(metadata.get("wait-ms")[0] ?? 0), null, "ok");
}

function serve(address) {
  const server = new xds.XdsServer({ "grpc.max_connection_age_ms": 20_000 });
  for (const name of ["Get", "Put"]) {
    server.register(`/matrix.Echo/${name}`, answer, encode, decode, "unary");
  }
  server.bindAsync(address, new xds.XdsServerCredentials(grpc.ServerCredentials.createInsecure()), (error) => {
    if (error) throw error;
  });
  setInterval(() => {}, 60_000); // nothing else keeps Node running until the listener arrives
}

function call(client, method, timeoutMs, headers) {
  const metadata = new grpc.Metadata();
  for (const header of headers) metadata.add(...header.split(/=(.*)/, 2));
  const options = { deadline: Date.now() + Number(timeoutMs) };
  return new Promise((resolve) =>
    client.makeUnaryRequest(method, encode, decode, "", metadata, options, (error, text) =>
      resolve(error ? `${error.code}\t${error.details}` : `0\t${text}`),
    ),
  );
}

async function callEachLine() {
  skipPingsWhileDraining();
  const credentials = new xds.XdsChannelCredentials(grpc.credentials.createInsecure());
  const clients = {};
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [target, method, timeoutMs, ...headers] = line.split("\t");
    clients[target] ??= new grpc.Client(target, credentials, KEEP_ALIVES);
    console.log((await call(clients[target], method, timeoutMs, headers)).replaceAll("\n", " "));
  }
  process.exit(0);
}

xds.register();
if (process.argv[2] === "serve") serve(process.argv[3]);
else callEachLine();
