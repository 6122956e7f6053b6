// Like careless.py. Listens on $PORT.
const FORGED = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nforged";
require("http").createServer((request, response) => {
  const [, first, second] = request.url.split("/");
  const [status, length, body] = first === "account" ? [200, second.length, second] : [Number(first), second, FORGED];
  response.writeHead(status, {"Content-Length": length}).end(body);
}).listen(Number(process.env.PORT), "127.0.0.1");
