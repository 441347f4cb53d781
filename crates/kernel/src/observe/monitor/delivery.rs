//! One attempt to reach a receiver.

use super::Lookup;
use crate::clients::NetClients;
use crate::cluster::streams::local_node;
use crate::net::Network;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_http::Host;
use rayos_notify::smtp::SmtpClient;
use rayos_notify::{
    AlertChange, AlertReceiver, DeliveryError, DeliveryResult, Notification, ReceiverKind,
};
use rayos_socket::packet::Endpoint;

pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(45);

/// Dropping it cancels the attempt.
pub(super) struct Delivery {
    task: Receiver<Result<(), Failure>>,
    result: Receiver<DeliveryResult>,
}

impl Delivery {
    pub(super) fn start(
        cx: &mut KernelContext,
        receiver: AlertReceiver,
        changes: Vec<AlertChange>,
    ) -> Self {
        let address = cx.get::<Network>().stack().first_address();
        let notification = Notification {
            changes,
            node: local_node(cx),
            address: address.map_or(Ipv4Addr::LOCALHOST.into(), |(address, _)| address),
            time: cx.clock.at(cx.now()).unwrap_or(WallTime::from_secs(0)),
            random_id: cx.random_bytes(),
        };
        let (reply, result) = channel();
        let task = cx.start_task(DELIVERY_TIMEOUT, async move |mut task| {
            let sent = Box::pin(send(&mut task, &receiver, &notification)).await;
            reply.send(sent.unwrap_or_else(|failure| Err(DeliveryError::temporary(&failure.text))));
            task.with(|cx, _| cx.request_tick());
            Ok(())
        });
        Self { task, result }
    }

    pub(super) fn take_result(&self) -> Option<DeliveryResult> {
        if !self.task.is_ready() {
            return None;
        }
        Some(match self.result.try_recv() {
            Some(Ok(result)) => result,
            _ => Err(DeliveryError::temporary(
                "the server did not answer in time",
            )),
        })
    }
}

async fn send(
    task: &mut TaskContext,
    receiver: &AlertReceiver,
    notification: &Notification,
) -> Result<DeliveryResult, Failure> {
    if receiver.kind != ReceiverKind::Mail {
        let response = task.with(|cx, _| {
            let request = notification.request(cx.now(), receiver);
            cx.get_mut::<NetClients>().fetch_reserved(request)
        });
        let fetch = response.await?;
        return Ok(DeliveryError::check_response(&fetch));
    }
    let (address, host) = match &receiver.url.host {
        Host::Address(address) => (*address, address.to_string()),
        Host::Name(name) => {
            let answer = task.start_request(|cx, reply| {
                let now = cx.now();
                cx.get_mut::<NetClients>().resolve(now, name.clone(), reply)
            })?;
            (answer.await??, name.to_string())
        }
    };
    let server = Endpoint::new(address, receiver.url.port);
    let client = SmtpClient::new(notification.mail(receiver), server, host);
    let result = task.with(|cx, _| cx.get_mut::<NetClients>().send_mail(client));
    Ok(result.await?)
}
