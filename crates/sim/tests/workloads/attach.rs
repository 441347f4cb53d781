//! Clients that are attached to the standard streams of a program.

use rayos_base::time::Duration;
use rayos_kernel::workloads::containers::process;
use rayos_kernel::workloads::containers::process::attach::{Attachment, ProcessEvent};

use super::pods::Node;

/// Copies its input to its output, and exits with 3. The iovec is at 0, and the count at 8.
const CAT: &str = r#"(module
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (func (export "_start")
    (loop $next
      (i32.store (i32.const 0) (i32.const 16))
      (i32.store (i32.const 4) (i32.const 3000))
      (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))
      (if (i32.eqz (i32.load (i32.const 8))) (then (call $exit (i32.const 3))))
      (i32.store (i32.const 4) (i32.load (i32.const 8)))
      (loop $rest
        (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))
        (i32.store (i32.const 0) (i32.add (i32.load (i32.const 0)) (i32.load (i32.const 8))))
        (i32.store (i32.const 4) (i32.sub (i32.load (i32.const 4)) (i32.load (i32.const 8))))
        (br_if $rest (i32.load (i32.const 4))))
      (br $next))))"#;

/// Attaches, starts the container, and writes without reading until it is stuck. Returns the rest of the input.
fn start_and_fill<'a>(node: &mut Node, mut input: &'a [u8]) -> (Attachment, &'a [u8]) {
    let client = process::attach(node.0.kernel(0).cx(), "cat", true).unwrap();
    node.expect("containers start cat", "started");
    while let count @ 1.. = client.write(node.0.kernel(0).cx(), input) {
        input = &input[count..];
        node.0.wake(0);
        node.0.run_for(Duration::from_secs(1));
    }
    assert!(!input.is_empty(), "nothing held the program back");
    (client, input)
}

fn finish(node: &mut Node, client: &Attachment, mut input: &[u8]) -> (Vec<u8>, u8) {
    let mut output = Vec::new();
    for _ in 0..100 {
        let cx = node.0.kernel(0).cx();
        input = &input[client.write(cx, input)..];
        if input.is_empty() {
            client.close_input(cx);
        }
        while let Some(event) = client.next_event(cx) {
            match event {
                ProcessEvent::Output(_, bytes) => output.extend(bytes),
                ProcessEvent::Exited(exit) => return (output, exit.code),
            }
        }
        node.0.wake(0);
        node.0.run_for(Duration::from_millis(100));
    }
    panic!("no exit after {} bytes", output.len());
}

#[test]
fn an_attached_client_loses_nothing_and_delays_neither_kill_nor_removal() {
    let mut node = Node::new("", None);
    let program = wat::parse_str(CAT).unwrap();
    node.0.put_file(0, "cat.wasm", &program).unwrap();
    node.expect(
        "containers create cat.wasm -m 512K --interactive --stdin-once --restart no",
        "created",
    );
    let input = Vec::from_iter((0..400_000_u32).map(|it| (it % 251) as u8));

    let (client, rest) = start_and_fill(&mut node, &input);
    let (output, code) = finish(&mut node, &client, rest);
    assert!(output == input);
    assert_eq!(code, 3);

    let (client, _) = start_and_fill(&mut node, &input);
    process::signal(node.0.kernel(0).cx(), "cat", 9).unwrap();
    node.expect("containers delete cat", "removed");
    let (output, code) = finish(&mut node, &client, &[]);
    assert!(output.len() > 60_000 && input.starts_with(&output));
    assert_eq!(code, 137);
}

#[test]
fn the_terminal_of_a_program_edits_lines_and_ends_it() {
    let mut node = Node::new("", None);
    let program = wat::parse_str(CAT).unwrap();
    node.0.put_file(0, "cat.wasm", &program).unwrap();
    node.expect(
        "containers create cat.wasm -m 512K --interactive --tty --restart no",
        "created",
    );
    for (keys, shown, code) in [
        ("aä\x7fb\r\x04", "aä\x08 \x08b\r\nab\r\n", 3),
        ("a\x03", "a", 130),
    ] {
        let client = process::attach(node.0.kernel(0).cx(), "cat", true).unwrap();
        node.expect("containers start cat", "started");
        let (output, exit_code) = finish(&mut node, &client, keys.as_bytes());
        assert_eq!(output, shown.as_bytes());
        assert_eq!(exit_code, code);
    }
}
