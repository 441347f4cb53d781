services:
  page:
    # examples/web.rs, compiled to WebAssembly and uploaded as in the README.
    image: hello
    labels:
      rayos.handler: cgi
    ports:
      - "16000:80"
    # It moves to another node if its own fails.
    restart: always
