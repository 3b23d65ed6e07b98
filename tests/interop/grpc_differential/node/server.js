const grpc = require("@grpc/grpc-js");
const { loadSync } = require("@grpc/proto-loader");
const { ReflectionService } = require("@grpc/reflection");
const { HealthImplementation, protoPath } = require("grpc-health-check");

const raw = (bytes) => bytes;
const health = new HealthImplementation({ "": "SERVING" });

function reply(call, request) {
  const leftMs = call.getDeadline() === Infinity ? 0 : call.getDeadline() - Date.now();
  call.write(Buffer.from(`${process.pid} ${leftMs} hidden ${request}`));
}

function answer(method, call, request) {
  const isFirst = call.metadata.get("grpc-previous-rpc-attempts").length === 0;
  if (method === "FailFirst" && isFirst) {
    call.emit("error", { code: grpc.status.UNAVAILABLE, details: "first attempt" });
    return;
  }
  if (method === "HangFirst" && isFirst) return;
  if (method === "StopServing") health.setStatus("", "NOT_SERVING");
  if (method === "Stream") reply(call, request);
  call.on("end", () => {
    reply(call, request);
    call.end();
  });
}

exports.serve = (port) => {
  const server = new grpc.Server({ "grpc.max_receive_message_length": 16384, "grpc.max_concurrent_streams": 100 });
  for (const method of ["Echo", "Stream", "FailFirst", "HangFirst", "StopServing"]) {
    const handler = (call) => call.on("data", (request) => answer(method, call, request));
    server.register(`/differential.Probe/${method}`, handler, raw, raw, "bidi");
  }
  health.addToServer(server);
  new ReflectionService(loadSync(protoPath)).addToServer(server);
  process.on("SIGTERM", () => server.tryShutdown(() => process.exit(0)));
  server.bindAsync(`127.0.0.1:${port}`, grpc.ServerCredentials.createInsecure(), (error) => {
    if (error) throw error;
  });
};
