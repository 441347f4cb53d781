//! `tls`: connections, certificates and the authority.

use super::{CertificateBundle, Certificates};
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::oneshot::channel;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_tls::Certificate;

/// The timeout of a `tls` command. It is long enough for two consecutive certificate loads to time out on the disk.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) const AUTHORITY_ROUTE: CommandRoute = CommandRoute {
    path: "/ca.pem",
    line: "tls authority | text",
    content_type: "application/x-pem-file",
};

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "tls",
    "show TLS connections, and manage certificates",
    "A certificate is a file tls/NAME.pem or tls/NAME.crt with its chain; its key is in the same file or in tls/NAME.key. tls/roots.pem adds trusted authorities. Without files, the node uses a certificate from the cluster's own authority.",
    actions! {
        "status" [] "show ports, connections and handshakes", READ_ONLY, read_only(status);
        "certificates" [] "list the certificates that this node presents", READ_ONLY, read_only_async(certificates);
        "authority" [] "print the root certificate of the cluster's authority", READ_ONLY, read_only_async(authority);
        "reload" [] "read the files again and renew the node's key; connections stay open", ADMINISTER, mutating(reload);
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let tls = &cx.get::<Network>().tls;
    let ports: Vec<_> = tls.ports().map(|port| port.to_string()).collect();
    let failure = tls.last_failure.map(|(peer, why)| format!("{peer}: {why}"));
    report
        .fields("tls")
        .text("ports", &ports.join(" "))
        .value("connections", tls.connection_count())
        .counters(&tls.counters)
        .text("last_failure", failure.as_deref().unwrap_or("none"));
    Ok(())
}

fn certificates(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(with_bundle(false, |bundle, report| {
        let mut table = report.table("certificates", columns![source key expires names]);
        let mut row = |source: &str, certificate: &Certificate, names: &[String]| {
            let expires =
                WallTime::from_nanos(certificate.expires_unix_secs.saturating_mul(1_000_000_000));
            let (expires, names) = (expires.text(), names.join(" "));
            table.row(cells! { source, certificate.key_kind, expires.as_str(), names.as_str() });
        };
        row("authority", &bundle.config.identity, &bundle.inputs.names);
        for (file, certificate) in &bundle.files {
            row(file, certificate, &certificate.names);
        }
        report
            .fields("authority")
            .text("name", bundle.authority.name())
            .text("sha256", &Hex(&bundle.authority.fingerprint()).to_string())
            .text("secret", bundle.origin)
            .value("other_roots", bundle.roots.count());
        for problem in &bundle.problems {
            report.continue_text("problems").line(problem.as_str());
        }
        Ok(())
    }))
}

fn authority(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(with_bundle(false, |bundle, report| {
        for line in bundle.authority.root_pem().lines() {
            report.continue_text("").line(line);
        }
        Ok(())
    }))
}

fn reload(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(with_bundle(true, |bundle, report| {
        if let Some(problem) = bundle.problems.first() {
            return Err(problem.into());
        }
        let count = bundle.files.len();
        report.text("").line(format_args!(
            "renewed the node's certificate; loaded {count} from files"
        ));
        Ok(())
    }))
}

/// Calls `show` with the certificate bundle. The bundle is reloaded first if a reload is due or was requested.
fn with_bundle(
    is_reload: bool,
    show: fn(&CertificateBundle, &mut Report) -> Result<(), Failure>,
) -> CommandOutcome {
    CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let (sender, receiver) = channel();
        cx.with(
            |kernel, _| match kernel.get::<Certificates>().current(kernel) {
                Some(bundle) if !is_reload => sender.send(Ok(bundle)),
                _ => {
                    let queued = &mut kernel.get_mut::<Certificates>().queued;
                    queued.retain(|it| !it.is_closed());
                    queued.push(sender);
                }
            },
        );
        let bundle = receiver.await??;
        cx.with_report(|report| show(&bundle, report))
    })
}
