//! A client of the Docker API, on a pipe such as the SSH server hands over.

use rayos_base::caller::Caller;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_kernel::api::docker::Docker;
use rayos_kernel::registry::Lookup;
use rayos_kernel::subsystem::SharedPipe;
use rayos_sim::World;
use rayos_sim::peer::Response;
use serde_json::Value;

pub struct DockerClient {
    pub pipe: SharedPipe,
    node: usize,
    /// What has arrived since the last complete response.
    pub received: Vec<u8>,
}

impl DockerClient {
    /// Connects with all rights.
    pub fn connect(world: &mut World, node: usize) -> Self {
        Self::connect_as(world, node, Caller::new(Subject::Ssh))
    }

    pub fn connect_as(world: &mut World, node: usize, caller: Caller) -> Self {
        let pipe = SharedPipe::default();
        let cx = world.kernel(node).cx();
        cx.with(|docker: &mut Docker, cx| docker.accept(cx, pipe.clone(), caller))
            .unwrap();
        Self {
            pipe,
            node,
            received: Vec::new(),
        }
    }

    pub fn write(&self, world: &mut World, bytes: &[u8]) {
        self.pipe.borrow_mut().input.extend(bytes);
        self.pipe.borrow().notify();
        world.wake(self.node);
    }

    /// Sends a request such as `GET /info`, and does not wait.
    pub fn send(&self, world: &mut World, line: &str, body: &[u8]) {
        let head = format!("{line} HTTP/1.1\r\nContent-Length: {}\r\n\r\n", body.len());
        self.write(world, &[head.as_bytes(), body].concat());
    }

    /// Runs until `received` contains `text`.
    #[track_caller]
    pub fn wait_for(&mut self, world: &mut World, text: &str) {
        self.read_until(world, |client| {
            String::from_utf8_lossy(&client.received).contains(text)
        });
    }

    /// Waits for a whole response, and returns its status and body. That of a hijacked connection ends with it.
    #[track_caller]
    pub fn response(&mut self, world: &mut World) -> (u16, Vec<u8>) {
        let mut response = None;
        self.read_until(world, |client| {
            response = client.take_response();
            response.is_some()
        });
        response.unwrap()
    }

    /// Sends a request, checks the status, and returns the body if it is one JSON value.
    #[track_caller]
    pub fn expect(&mut self, world: &mut World, line: &str, body: &str, status: u16) -> Value {
        self.send(world, line, body.as_bytes());
        let (actual, body) = self.response(world);
        assert_eq!(actual, status, "{line}: {}", String::from_utf8_lossy(&body));
        serde_json::from_slice(&body).unwrap_or_default()
    }

    #[track_caller]
    fn read_until(&mut self, world: &mut World, mut is_done: impl FnMut(&mut Self) -> bool) {
        let is_reached = world.run_until(Duration::from_secs(60), |world| {
            let output = std::mem::take(&mut self.pipe.borrow_mut().output);
            if !output.is_empty() {
                self.received.extend(output);
                self.write(world, &[]);
            }
            is_done(self)
        });
        assert!(
            is_reached,
            "received only: {}",
            String::from_utf8_lossy(&self.received)
        );
    }

    fn take_response(&mut self) -> Option<(u16, Vec<u8>)> {
        let has_ended = self.pipe.borrow().verdict.is_some();
        let response = Response::take(&mut self.received, false, has_ended).unwrap()?;
        Some((response.status, response.body))
    }
}

impl Drop for DockerClient {
    fn drop(&mut self) {
        self.pipe.borrow_mut().is_disconnected = true;
    }
}
