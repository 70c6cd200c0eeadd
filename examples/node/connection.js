// Connects to Tercet. examples/README.md explains the variables.

import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const ADDRESS = process.env.QUEUE_ADDRESS ?? "127.0.0.1:7101";
const HOST = ADDRESS.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");

const TEMPORARY_CODES = [
  grpc.status.UNAVAILABLE,
  grpc.status.DEADLINE_EXCEEDED,
  grpc.status.RESOURCE_EXHAUSTED,
  // A connection that breaks in the middle of a reply can cause these.
  grpc.status.CANCELLED,
  grpc.status.INTERNAL,
];

export function isTemporary(error) {
  return TEMPORARY_CODES.includes(error.code);
}

export function connect() {
  const definition = loadSync("tercet/queue/v1/queue.proto", {
    includeDirs: ["proto"],
    // Numbers of 64 bits do not fit into a Number.
    longs: String,
    defaults: true,
  });
  const { Queue } = grpc.loadPackageDefinition(definition).tercet.queue.v1;

  return new Queue(ADDRESS, credentials(), {
    "grpc.service_config": readFileSync("proto/service-config.json", "utf8"),
    // By default, large calls are not retried.
    "grpc.per_rpc_retry_buffer_size": 20 * 1024 * 1024,
    // Without pings, an idle worker would never notice that its load balancer has died.
    "grpc.keepalive_time_ms": 30_000,
    // grpc-js would send an IP address as the server's name, which Node.js refuses.
    ...(isIP(HOST) && { "grpc.ssl_target_name_override": "tercet.invalid" }),
  });
}

function credentials() {
  if (Boolean(process.env.QUEUE_CERTS) !== Boolean(process.env.QUEUE_KEY)) {
    throw new Error("set both QUEUE_CERTS and QUEUE_KEY, or neither");
  }
  if (!process.env.QUEUE_CERTS) {
    return grpc.credentials.createInsecure();
  }

  // The certificate must name the IP address, and not the name that is sent in its place.
  const checkAddress = (_name, certificate) => checkServerIdentity(HOST, certificate);
  const verification = isIP(HOST) ? { checkServerIdentity: checkAddress } : {};
  const authority = readFileSync(`${process.env.QUEUE_CERTS}/ca.crt`);

  return grpc.credentials.combineChannelCredentials(
    grpc.credentials.createSsl(authority, null, null, verification),
    grpc.credentials.createFromMetadataGenerator(addKeyPair),
  );
}

function addKeyPair(_call, add) {
  // The file is read for each call, so that a rotated secret needs no restart.
  const [id, secret] = readFileSync(process.env.QUEUE_KEY, "utf8").split(/\s+/);
  const headers = new grpc.Metadata();
  headers.set("authorization", `Basic ${btoa(`${id}:${secret}`)}`);
  add(null, headers);
}
