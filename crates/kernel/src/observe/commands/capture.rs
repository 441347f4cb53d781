//! `network capture`: the frames at a mirror port, as pcap.

use crate::net::network::Network;
use crate::observe::profile::pprof::Digits;
use crate::storage::commands::files::write_whole;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::string::String;
use rayos_base::report::Report;
use rayos_base::time::Duration;

const WRITTEN_WITHIN: Duration = Duration::from_secs(30);

pub const ROWS: Rows = &[more(
    "network",
    actions! {
        "capture" [required("NAME", Word::Text), optional("-o", Word::Keyword(&["-o"])), optional("FILE", Word::File)]
            "write the mirrored frames as pcap, to a file or in hexadecimal digits", ADMINISTER_TO_FILE, change(capture);
    },
)];

fn capture(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let pcap = around
        .get::<Network>()
        .capture(call.text(0).unwrap_or_default(), &around.clock)?;
    if call.text(1).is_none() {
        report.text_later(Box::new(Digits(pcap)));
        return Ok(Then::Done);
    }
    let path = String::from(call.text(2).ok_or_else(|| call.misses(2))?);
    Ok(Then::wait(WRITTEN_WITHIN, async move |mut cx| {
        write_whole(&mut cx, &path, &pcap).await?;
        cx.say(format_args!("wrote {} bytes to {path}", pcap.len()));
        Ok(())
    }))
}
