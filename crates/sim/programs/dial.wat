;; Connects to the host and port in its arguments, sends a line, and prints the answer. Its exit code is the first error.
(module
  (import "wasi_snapshot_preview1" "args_get" (func $arguments (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_getaddrinfo" (func $resolve (param i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_open" (func $open (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_connect" (func $connect (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (func $check (param $errno i32)
    (if (local.get $errno) (then (call $exit (local.get $errno)))))
  (data (i32.const 0) "\00\02\00\00\12\00\00\00\00\10\00\00\0f\00\00\00") ;; the request, and room for a status line
  (data (i32.const 48) "\40")                   ;; the list of addresses is at 64,
  (data (i32.const 76) "\60")                   ;; its first address at 96,
  (data (i32.const 104) "\80")                  ;; and that one's port and bytes at 128
  (data (i32.const 160) "\82\00\00\00\04")      ;; those bytes
  (data (i32.const 512) "GET / HTTP/1.0\r\n\r\n")
  (func (export "_start")
    (local $socket i32)
    (call $check (call $arguments (i32.const 32) (i32.const 1024)))
    (call $check (call $resolve
      (i32.load (i32.const 36)) (i32.sub (i32.load (i32.const 40)) (i32.load (i32.const 36)))
      (i32.load (i32.const 40)) (i32.const 6) (i32.const 0) (i32.const 48) (i32.const 1) (i32.const 20)))
    (call $check (call $open (i32.const 1) (i32.const 2) (i32.const 16)))
    (local.set $socket (i32.load (i32.const 16)))
    (call $check (call $connect (local.get $socket) (i32.const 160)
      (i32.or (i32.shl (i32.load8_u (i32.const 128)) (i32.const 8)) (i32.load8_u (i32.const 129)))))
    (call $check (call $write (local.get $socket) (i32.const 0) (i32.const 1) (i32.const 20)))
    (call $check (call $read (local.get $socket) (i32.const 8) (i32.const 1) (i32.const 12)))
    (call $check (call $write (i32.const 1) (i32.const 8) (i32.const 1) (i32.const 20)))))
