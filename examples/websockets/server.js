import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { WebSocketServer } from "ws";

const SERVICE_RESTART = 1012;
const MAX_BACKLOG_BYTES = 1024 * 1024;

const page = readFileSync(new URL("index.html", import.meta.url));
const server = createServer((request, response) => {
  response.writeHead(200, { "Content-Type": "text/html" }).end(page);
});

const chat = new WebSocketServer({ server, path: "/chat", maxPayload: 4096 });
chat.on("connection", (socket) => {
  socket.on("error", console.error);
  socket.on("message", (message) => {
    for (const client of chat.clients) {
      if (client.bufferedAmount > MAX_BACKLOG_BYTES) client.terminate();
      else client.send(message.toString());
    }
  });
});

// In an update, this signal arrives after the router has switched to the new task.
process.on("SIGTERM", () => {
  for (const client of chat.clients) client.close(SERVICE_RESTART);
  server.close();
});

server.listen(3000);
