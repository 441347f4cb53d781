// Echoes request bodies over HTTP/1.1 and HTTP/2, without a length and with a trailer.
import http from "node:http";
import http2 from "node:http2";

function answer(request, response) {
  if (request.url === "/echo") {
    response.addTrailers({ "x-echo": "complete" });
    request.pipe(response);
  } else if (request.url === "/broken") {
    response.write("half", () => response.destroy(new Error("on purpose")));
  } else {
    request.resume().on("end", () => response.end(`node HTTP/${request.httpVersion}`));
  }
}

http.createServer(answer).listen(9003, "0.0.0.0");
http2.createServer(answer).listen(9004, "0.0.0.0");
