//! `tls`: connections, certificates and the authority.

use super::{
    CertificateBundle, Certificates, Lookup, NO_CLOCK, TLS_PEM_BYTES_MAX, current_bundle, run_job,
    unix_secs,
};
use crate::net::network::Network;
use crate::storage::commands::files::read_file;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::quantity::parse_duration;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_config::Configuration;
use rayos_http::virtual_hosts::HostSet;
use rayos_tls::{
    AcmeDomain, AuthorityOrigin, AuthoritySecret, Certificate, ImportedCertificate, ImportedRoots,
    TlsError, certificate_names, certificates_pem,
};

const DEFAULT_OVERLAP: Duration = Duration::from_secs(7 * 86_400);
const NAME: Argument = required("NAME", ArgumentKind::Text);
const FILE: Argument = required("FILE", ArgumentKind::File);
const KEY_FILE: Argument = optional("KEYFILE", ArgumentKind::File);
const OVERLAP: Argument = optional("OVERLAP", ArgumentKind::Text).named("--overlap");

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "tls",
    "show TLS connections, and manage certificates",
    "Nodes use certificates from the cluster's own authority, unless another one matches the name that a client asks for. The one named default serves all other names. Example: tls import web web.crt web.key. A wildcard by ACME: tls dns add home tsig.key --server ns.example.org, then tls acme add *.example.org --dns home --directory URL",
    actions! {
        "status" [] "show ports, connections and handshakes", READ_ONLY, read_only(status);
        "certificates" [] "list the certificates that this node presents", READ_ONLY, read_only_async(certificates);
        "authority" [] "print the root certificate of the cluster's authority", READ_ONLY, read_only_async(authority);
        "reload" [] "renew the node's certificate and its key; connections stay open", ADMINISTER, mutating(reload);
        "rotate" [OVERLAP]
            "replace the authority after a time (default: 7d) in which clients can fetch both roots, or \"now\"",
            ADMINISTER, mutating(rotate);
        "import" [NAME, FILE, KEY_FILE]
            "serve a certificate on all nodes; the PEM files hold its chain and key",
            ADMINISTER_FROM_FILE, mutating(import);
        "trust" [NAME, FILE] "trust the root certificates of a PEM file on all nodes",
            ADMINISTER_FROM_FILE, mutating(trust);
        "delete" [NAME] "delete an imported certificate or root", ADMINISTER, mutating(remove);
    },
).with_examples(&["tls certificates", "tls authority"])];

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
    cx.get::<Certificates>().acme.report(cx, report);
    Ok(())
}

fn certificates(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(with_bundle(false, |bundle, cx, report| {
        let mut table = report.table("certificates", columns![source key expires names]);
        let mut row = |source: &str, certificate: &Certificate, names: &[String]| {
            let expires = date(certificate.expires_unix_secs);
            let names = names.join(" ");
            table.row(cells! { source, certificate.key_kind, expires.as_str(), names.as_str() });
        };
        row("authority", &bundle.config.identity, &bundle.inputs.names);
        for (name, certificate) in &bundle.certificates {
            row(name, certificate, &certificate.names);
        }

        let is_saved =
            cx.config.disk == ConfigDisk::Loaded && cx.get::<Certificates>().authority.is_some();
        let origin = match bundle.inputs.authority.origin {
            AuthorityOrigin::ClusterKey => "derived from the cluster key; see tls rotate",
            AuthorityOrigin::Generated if is_saved => "generated",
            AuthorityOrigin::Generated => "memory; lost at reboot",
        };
        let mut fields = report.fields("authority");
        fields
            .text("name", bundle.authorities[0].name())
            .text(
                "sha256",
                &Hex(&bundle.authorities[0].fingerprint()).to_string(),
            )
            .text("secret", origin)
            .value("other_roots", bundle.root_count);
        if let Some((_, from)) = bundle.inputs.authority.successor {
            fields.text("replaced_at", &date(from));
        }

        for problem in &bundle.problems {
            report.continue_text("problems").line(problem.as_str());
        }
        Ok(())
    }))
}

fn authority(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(with_bundle(false, |bundle, _, report| {
        for line in bundle.roots_pem().lines() {
            report.continue_text("").line(line);
        }
        Ok(())
    }))
}

fn reload(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(with_bundle(true, |bundle, _, report| {
        if let Some(problem) = bundle.problems.first() {
            return Err(problem.into());
        }
        report.text("").line("renewed the node's certificate");
        Ok(())
    }))
}

/// Calls `show` with the certificate bundle. The bundle is reloaded first if a reload is due or was requested.
fn with_bundle(
    is_reload: bool,
    show: fn(&CertificateBundle, &KernelContext, &mut Report) -> Result<(), Failure>,
) -> CommandOutcome {
    CommandOutcome::wait(CONFIGURE_TIMEOUT, async move |mut task| {
        let bundle = current_bundle(&mut task, is_reload).await?;
        task.with(|cx, report| show(&bundle, cx, report))
    })
}

pub(super) fn date(unix_secs: u64) -> String {
    WallTime::from_nanos(unix_secs.saturating_mul(1_000_000_000))
        .text()
        .as_str()
        .into()
}

/// Like `configure`, but after a load, which imports old files and creates the authority.
fn configure_loaded(
    call: &Call,
    cx: &KernelContext,
    mut edit: impl FnMut(&mut Configuration, &KernelContext) -> Result<String, Failure> + 'static,
) -> CommandOutcome {
    let change = ConfigChange::by_caller(call, cx);
    CommandOutcome::wait(CONFIGURE_TIMEOUT, async move |mut task| {
        current_bundle(&mut task, false).await?;
        Ok(change.commit(&mut task, &mut edit).await?)
    })
}

fn rotate(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let overlap = match call.text(OVERLAP) {
        None => DEFAULT_OVERLAP,
        Some("now") => Duration::ZERO,
        Some(text) => parse_duration(text).ok_or_else(|| {
            Failure::malformed(format_args!("OVERLAP is a time such as 24h, or now"))
        })?,
    };

    let random = cx.random_bytes();
    Ok(configure_loaded(call, cx, move |config, cx| {
        let now = unix_secs(cx).ok_or(NO_CLOCK)?;
        let stored = config
            .get::<AuthoritySecret>("")
            .ok_or("the authority is not stored yet; see raft status")?;

        let mut authority = stored.at(now);
        let from = now + overlap.as_nanos() / 1_000_000_000;
        // Clients may have fetched a successor already, so only its date changes. `now` is for a leak, which includes it.
        let next = authority
            .successor
            .filter(|_| from > now)
            .map_or(random, |it| it.0);
        authority.successor = Some((next, from));
        config.put("", &authority.at(now));

        Ok(if from > now {
            format!(
                "a new authority takes over at {}; give clients both roots from tls authority",
                date(from)
            )
        } else {
            "replaced the authority; give clients its root from tls authority".into()
        })
    }))
}

fn import(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(NAME).unwrap_or_default());
    let paths = [call.text(FILE), call.text(KEY_FILE)];
    let paths = Vec::from_iter(paths.into_iter().flatten().map(String::from));
    let change = ConfigChange::by_caller(call, cx);
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let mut pem = String::new();
            for path in &paths {
                pem +=
                    &String::from_utf8_lossy(&read_file(&mut task, path, TLS_PEM_BYTES_MAX).await?);
                pem.push('\n');
            }

            let provider = current_bundle(&mut task, false).await?.provider.clone();
            let parse = move || {
                Certificate::from_pem(pem.as_bytes(), &provider)
                    .map(|_| ImportedCertificate { pem })
            };
            let certificate = run_job(&mut task, parse).await?.map_err(TlsError::text)?;
            let hosts = certificate_names(certificate.pem.as_bytes()).unwrap_or_default();

            let mut edit = |config: &mut Configuration, _: &KernelContext| {
                config.put(&name, &certificate);
                let mut answer = format!("imported {name}; you can delete the file with its key");
                let imported = HostSet::new(hosts.iter());
                for (host, domain) in config.all::<AcmeDomain>() {
                    if domain.names(host).iter().all(|it| imported.covers(it)) {
                        answer +=
                            &format!("\nto stop ordering another, run: tls acme remove {host}");
                    }
                }
                Ok(answer)
            };
            Ok(change.commit(&mut task, &mut edit).await?)
        },
    ))
}

fn trust(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name, path] = [0, 1].map(|it| String::from(call.text(it).unwrap_or_default()));
    let change = ConfigChange::by_caller(call, cx);
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let file = read_file(&mut task, &path, TLS_PEM_BYTES_MAX).await?;
            let roots = ImportedRoots {
                pem: certificates_pem(&file).map_err(TlsError::text)?,
            };
            let mut edit = |config: &mut Configuration, _: &KernelContext| {
                config.put(&name, &roots);
                Ok(format!("added {name} to the trusted roots"))
            };
            Ok(change.commit(&mut task, &mut edit).await?)
        },
    ))
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    Ok(configure_loaded(call, cx, move |config, _| {
        if config.remove::<ImportedCertificate>(&name) {
            Ok(format!("removed certificate {name}"))
        } else if config.remove::<ImportedRoots>(&name) {
            Ok(format!("removed root {name}"))
        } else {
            Err("no such certificate or root; see config export".into())
        }
    }))
}
