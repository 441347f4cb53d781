// An HTTP/2 server that insists on TLS and ALPN, and says what it was told of both hops.
import fs from "node:fs";
import http2 from "node:http2";

const [key, cert] = ["secure.key", "roots.pem"].map((name) => fs.readFileSync(`${process.argv[2]}/${name}`));
http2
  .createSecureServer({ key, cert }, ({ scheme, headers }, response) => response.end(`${scheme} ${headers["x-forwarded-proto"]}`))
  .listen(9443, "0.0.0.0", () => console.log("listening"));
