const readline = require("node:readline");
const grpc = require("@grpc/grpc-js");

const raw = (bytes) => bytes;
const report = (event) => console.log(JSON.stringify(event));

function open({ addresses, config, keepAlive, gzip }) {
  return new grpc.Client(`ipv4:${addresses.join(",")}`, grpc.credentials.createInsecure(), {
    "grpc.service_config": JSON.stringify(config),
    "grpc.default_authority": "localhost",
    "grpc.use_local_subchannel_pool": 1,
    "grpc.enable_http_proxy": 0,
    ...(keepAlive && { "grpc.keepalive_time_ms": 10_000 }),
    ...(gzip && { "grpc.default_compression_algorithm": grpc.compressionAlgorithms.gzip }),
  });
}

function start(client, { call, method, request, timeoutMs, metadataBytes, waitForReady }) {
  const metadata = new grpc.Metadata({ waitForReady });
  metadata.set("padding", "x".repeat(metadataBytes));
  const stream = client.makeBidiStreamRequest(method, raw, raw, metadata, { deadline: Date.now() + timeoutMs });
  stream.on("data", (reply) => report({ call, reply: reply.toString("base64") }));
  stream.on("error", () => {}); // the status says the same
  stream.on("status", ({ code, details }) => setImmediate(report, { call, code, details })); // after the replies
  stream.write(Buffer.from(request, "base64"));
  return stream;
}

exports.obeyEachLine = async () => {
  const channels = {};
  const held = {};
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const it = JSON.parse(line);
    if (it.do === "open") channels[it.channel] = open(it);
    else if (it.do === "close") channels[it.channel].close();
    else if (it.do === "release") held[it.call].end();
    else if (it.held) held[it.call] = start(channels[it.channel], it);
    else start(channels[it.channel], it).end();
  }
  process.exit(0);
};
