//! The exec instances of the Docker API, which implement `docker exec`.
//!
//! An *exec instance* is a command to run in a container. A client creates it, starts it and asks for its exit code in
//! separate requests.
//!
//! Limits: `OWNER_BYTES_MAX` for each user's instances. An instance that is not running is deleted after `LIFETIME`, or
//! earlier to make room for a new one.

use super::processes::{output, relay};
use super::{Lookup, Operations};
use crate::cluster::Cluster;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::ContainerState;
use crate::workloads::containers::process::attach::{Attachment, ProcessStatus};
use crate::workloads::containers::process::{self, OnDetach};
use crate::workloads::remote::{
    ContainerFrame, ContainerStream, ExecConfig, ExecKey, ExecRequest, ExecState,
};
use crate::workloads::schedule;
use crate::workloads::stdout::OutputStream;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::Cell;
use rayos_base::digest::Hex;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::WindowSize;
use rayos_planner::state::{NodeNumber, encode};

const OWNER_BYTES_MAX: usize = 256 << 10;
/// The fixed overhead that each instance counts towards `OWNER_BYTES_MAX`, in addition to the size of its `ExecConfig`.
const INSTANCE_BYTES: usize = 1 << 10;
const LIFETIME: Duration = Duration::from_secs(300);
const ID_BYTES: usize = 32;

/// Returns a new ID for an exec instance. It begins with the number of the node, so that any node can find the
/// instance.
pub(crate) fn new_exec_id(cx: &mut KernelContext, node: NodeNumber) -> String {
    let mut bytes: [u8; ID_BYTES] = cx.random_bytes();
    bytes[0] = node;
    Hex(&bytes).to_string()
}

pub(crate) fn exec_node(cx: &KernelContext, id: &str) -> Option<NodeNumber> {
    if id.len() != 2 * ID_BYTES {
        return None;
    }
    let node = NodeNumber::from_str_radix(id.get(..2)?, 16).ok()?;
    let is_known = node == schedule::node(cx) || cx.get::<Cluster>().joined_nodes().contains(&node);
    is_known.then_some(node)
}

struct ExecInstance {
    key: ExecKey,
    config: Box<ExecConfig>,
    charged_bytes: usize,
    /// The status of the process. `None` until the instance is started.
    status: Option<Rc<Cell<ProcessStatus>>>,
    attachment: Weak<Attachment>,
    /// When the instance is forgotten. `None` from the start of the process until it is seen to have ended.
    expires: Option<Instant>,
}

impl ExecInstance {
    fn state(&self) -> ExecState {
        let status = self.status.as_deref().map(Cell::get).unwrap_or_default();
        ExecState {
            is_running: self.status.is_some() && status.exit_code.is_none(),
            pid: status.pid,
            exit_code: status.exit_code,
        }
    }

    fn resize(&mut self, size: WindowSize) {
        if let Some(terminal) = &mut self.config.spec.io.terminal {
            *terminal = size;
        }
        if let Some(attachment) = self.attachment.upgrade() {
            attachment.resize(size);
        }
    }

    fn start(&mut self, cx: &mut KernelContext) -> Result<Rc<Attachment>, Failure> {
        let ExecConfig { replica, spec, .. } = &*self.config;
        if self.status.is_some() {
            return Err("the exec command has already run".into());
        } else if replica.find(cx)?.state() != ContainerState::Running {
            return Err("the container is not running".into());
        }
        let attachment = Rc::new(process::exec(
            cx,
            &replica.name,
            spec.clone(),
            OnDetach::Continue,
        )?);
        self.status = Some(attachment.status.clone());
        self.attachment = Rc::downgrade(&attachment);
        self.expires = None;
        Ok(attachment)
    }
}

#[derive(Default)]
pub(crate) struct ExecTable(Vec<ExecInstance>);

impl ExecTable {
    fn expire(&mut self, now: Instant) {
        for instance in &mut self.0 {
            // Keep the instance while a client still reads its output, because that client will ask for the exit code.
            if !instance.state().is_running && instance.attachment.strong_count() == 0 {
                instance.expires.get_or_insert(now + LIFETIME);
            }
        }
        self.0.retain(|it| it.expires.is_none_or(|at| now < at));
    }

    fn find(&mut self, key: &ExecKey) -> Result<&mut ExecInstance, &'static str> {
        self.0
            .iter_mut()
            .find(|it| it.key == *key)
            .ok_or("the exec instance has expired")
    }

    fn create(
        &mut self,
        now: Instant,
        key: ExecKey,
        config: Box<ExecConfig>,
    ) -> Result<(), &'static str> {
        let texts = config.spec.arguments.len() + config.spec.environment.len();
        let charged_bytes = INSTANCE_BYTES + texts * size_of::<String>() + encode(&config).len();

        loop {
            let owned = self
                .0
                .iter()
                .enumerate()
                .filter(|(_, it)| it.key.owner == key.owner);
            let used_bytes: usize = owned.clone().map(|(_, it)| it.charged_bytes).sum();
            if used_bytes + charged_bytes <= OWNER_BYTES_MAX {
                break;
            }
            let oldest = owned
                .filter_map(|(index, it)| Some((it.expires?, index)))
                .min();
            let (_, index) =
                oldest.ok_or("too many of your exec commands are running; try again later")?;
            self.0.remove(index);
        }

        self.0.push(ExecInstance {
            key,
            config,
            charged_bytes,
            status: None,
            attachment: Weak::new(),
            expires: Some(now + LIFETIME),
        });
        Ok(())
    }

    /// Answers a request. If the request starts the command, returns the handle for the command's input and output.
    fn answer(
        &mut self,
        cx: &mut KernelContext,
        stream: &ContainerStream,
        key: ExecKey,
        request: ExecRequest,
    ) -> Result<Option<Rc<Attachment>>, Failure> {
        self.expire(cx.now());
        let mut attachment = None;
        let mut reply = ContainerFrame::Done;
        match request {
            ExecRequest::Create(config) => self.create(cx.now(), key, config)?,
            ExecRequest::Inspect => {
                if let Ok(instance) = self.find(&key) {
                    reply = ContainerFrame::Exec(instance.config.clone(), instance.state());
                }
            }
            ExecRequest::Resize(size) => {
                self.find(&key)?.resize(size);
                cx.wake_all();
            }
            ExecRequest::Start => attachment = Some(self.find(&key)?.start(cx)?),
        }
        stream.push(&reply);
        Ok(attachment)
    }
}

pub(super) async fn serve(
    cx: &mut TaskContext,
    stream: &ContainerStream,
    key: ExecKey,
    request: ExecRequest,
) -> Result<(), Failure> {
    let answer = |operations: &mut Operations, cx: &mut KernelContext| {
        operations.execs.answer(cx, stream, key, request)
    };
    let Some(attachment) = cx.with(|cx, _| cx.with(answer))? else {
        return Ok(());
    };
    if let Some(error) = relay(cx, stream, &attachment).await?.error {
        stream.push(&output(OutputStream::Stderr, format!("{error}\r\n").into()));
    }
    stream.push(&ContainerFrame::End);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(owner: &str, number: usize) -> ExecKey {
        ExecKey {
            id: number.to_string(),
            owner: owner.into(),
        }
    }

    #[test]
    fn instances_belong_to_their_creator_and_displace_only_its_own() {
        let mut table = ExecTable::default();
        let now = Instant::ZERO;
        table.create(now, key("alice", 0), Box::default()).unwrap();
        assert!(table.find(&key("bob", 0)).is_err());
        for number in 1..=OWNER_BYTES_MAX / INSTANCE_BYTES {
            table
                .create(now, key("bob", number), Box::default())
                .unwrap();
        }
        assert!(table.find(&key("bob", 1)).is_err());
        assert!(table.find(&key("alice", 0)).is_ok());
        table.expire(now + LIFETIME);
        assert!(table.0.is_empty());
    }
}
