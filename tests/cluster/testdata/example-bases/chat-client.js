// Sends a message through the router on this host, and prints what a second client receives.
const { once } = require("node:events");
const WebSocket = require("ws");

setTimeout(() => process.exit(1), 60_000);

const host = "chat.localhost";
const options = { servername: host, headers: { host }, ca: process.env.CA };
const [sender, receiver] = [1, 2].map(() => new WebSocket("wss://127.0.0.1/chat", options));

Promise.all([once(sender, "open"), once(receiver, "open")]).then(() => sender.send("hello"));
receiver.on("message", (message) => {
  console.log(`received ${message}`);
  process.exit();
});
