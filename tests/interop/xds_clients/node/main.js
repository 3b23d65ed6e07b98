// An xds:/// client and server. tests/support/xds_clients.py describes the commands.
const readline = require("node:readline");
const grpc = require("@grpc/grpc-js");
const xds = require("@grpc/grpc-js-xds");

const encode = (text) => Buffer.from(text);
const decode = (bytes) => bytes; // a server takes an empty string for a missing request

function serve(address) {
  const server = new xds.XdsServer();
  for (const name of ["Get", "Put"]) {
    server.register(`/matrix.Echo/${name}`, (_, reply) => reply(null, "ok"), encode, decode, "unary");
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
  const credentials = new xds.XdsChannelCredentials(grpc.credentials.createInsecure());
  const clients = {};
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [target, method, timeoutMs, ...headers] = line.split("\t");
    clients[target] ??= new grpc.Client(target, credentials);
    console.log((await call(clients[target], method, timeoutMs, headers)).replaceAll("\n", " "));
  }
  process.exit(0);
}

xds.register();
if (process.argv[2] === "serve") serve(process.argv[3]);
else callEachLine();
