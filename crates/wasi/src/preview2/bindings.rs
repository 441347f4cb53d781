//! The generated traits and types of the standard interfaces.

include!(concat!(env!("OUT_DIR"), "/bindgen_wasi.rs"));

bindgen_wasi! {
    inline: "
        package rayos:host;
        world imports {
            include wasi:cli/imports@0.2.12;
            import wasi:http/outgoing-handler@0.2.12;
        }",
    world: "rayos:host/imports",
    imports: { default: trappable },
    trappable_error_type: {
        "wasi:io/streams.stream-error" => super::io::StreamError,
        "wasi:filesystem/types.error-code" => super::errors::FileError,
        "wasi:sockets/network.error-code" => super::errors::SocketError,
    },
    with: {
        "wasi:filesystem/types.descriptor": super::filesystem::Descriptor,
        "wasi:filesystem/types.directory-entry-stream": super::filesystem::DirectoryStream,
        "wasi:sockets/ip-name-lookup.resolve-address-stream": super::network::Lookup,
        "wasi:sockets/tcp.tcp-socket": super::tcp::TcpSocket,
        "wasi:http/types.fields": super::http::fields::GuestFields,
        "wasi:http/types.future-incoming-response": super::http::client::FutureResponse,
        "wasi:http/types.future-trailers": super::http::body::FutureTrailers,
        "wasi:http/types.incoming-body": super::http::body::IncomingBody,
        "wasi:http/types.incoming-request": super::http::messages::IncomingRequest,
        "wasi:http/types.incoming-response": super::http::messages::IncomingResponse,
        "wasi:http/types.outgoing-body": super::http::body::OutgoingBody,
        "wasi:http/types.outgoing-request": super::http::messages::OutgoingRequest,
        "wasi:http/types.outgoing-response": super::http::messages::OutgoingResponse,
        "wasi:http/types.request-options": super::http::client::RequestOptions,
        "wasi:http/types.response-outparam": super::http::server::ResponseOutparam,
        "wasi:io/error.error": super::io::IoError,
        "wasi:io/poll.pollable": super::io::Pollable,
        "wasi:io/streams.input-stream": super::io::DynInputStream,
        "wasi:io/streams.output-stream": super::io::DynOutputStream,
    },
}
