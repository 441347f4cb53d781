//! A `wasi:http` handler that sends each request's body back as it arrives.

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam,
};

struct Echo;
wasip2::http::proxy::export!(Echo);

impl Guest for Echo {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        if echo(request, out).is_err() {
            eprintln!("the transfer was interrupted");
        }
    }
}

fn echo(request: IncomingRequest, out: ResponseOutparam) -> Result<(), ()> {
    let response = OutgoingResponse::new(Fields::new());
    let incoming = request.consume()?;
    let outgoing = response.body()?;
    ResponseOutparam::set(out, Ok(response));
    std::io::copy(&mut incoming.stream()?, &mut outgoing.write()?).map_err(drop)?;
    OutgoingBody::finish(outgoing, None).map_err(drop)
}
