//! The `wasi:http` handler of `bench containers`.

use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{
    Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam,
};

struct Hello;
wasip2::http::proxy::export!(Hello);

impl Guest for Hello {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        // The client notices a failure.
        let _ = greet(request, out);
    }
}

fn greet(request: IncomingRequest, out: ResponseOutparam) -> Option<()> {
    let page = format!("hello from {}\n", request.path_with_query()?).into_bytes();
    let length = ("content-length".into(), page.len().to_string().into());
    let response = OutgoingResponse::new(Fields::from_list(&[length]).ok()?);
    let body = response.body().ok()?;
    ResponseOutparam::set(out, Ok(response));
    body.write().ok()?.blocking_write_and_flush(&page).ok()?;
    OutgoingBody::finish(body, None).ok()
}
