//! Denies containers the system calls that no namespace confines.
//!
//! These are vsock, the keyrings, and io_uring, which can open sockets too. Docker's profile denies the same.
//! The arguments of i386's `socketcall` cannot be filtered, and 32-bit glibc needs it. A vsock stream that it opens
//! stays in the node's bounded backlog, and without `vsock_loopback` it cannot reach the init.

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, sock_filter};

// The fields of `struct seccomp_data`.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const FIRST_ARGUMENT: u32 = 16;
const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;
const ALLOW: sock_filter = statement(BPF_RET, libc::SECCOMP_RET_ALLOW);
const DENY: sock_filter = statement(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32);

pub fn filter() -> Vec<sock_filter> {
    // socket; add_key, request_key, keyctl and io_uring_setup.
    let x86_64 = rules(41, [248, 249, 250, 425]);
    let i386 = rules(359, [286, 287, 288, 425]);
    let selection = vec![
        load(ARCHITECTURE),
        skip_unless(AUDIT_ARCH_X86_64, x86_64.len() as u8),
    ];
    [selection, x86_64, i386].concat()
}

fn rules(socket: u32, denied: [u32; 4]) -> Vec<sock_filter> {
    let mut code = vec![load(NUMBER)];
    for number in denied {
        code.extend([skip_unless(number, 1), DENY]);
    }
    code.extend([
        skip_unless(socket, 3),
        load(FIRST_ARGUMENT),
        skip_unless(libc::AF_VSOCK as u32, 1),
        DENY,
        ALLOW,
    ]);
    code
}

const fn load(offset: u32) -> sock_filter {
    statement(BPF_LD | BPF_ABS, offset)
}

const fn skip_unless(value: u32, count: u8) -> sock_filter {
    sock_filter {
        jf: count,
        ..statement(BPF_JMP | BPF_JEQ, value)
    }
}

const fn statement(code: u32, k: u32) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k,
    }
}
