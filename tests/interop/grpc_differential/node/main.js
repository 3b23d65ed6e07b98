// The differential's client and server in grpc-js. ../README.md describes both.
if (process.argv[2] === "serve") require("./server").serve(process.argv[3]);
else require("./client").obeyEachLine();
