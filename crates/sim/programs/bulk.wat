;; A web server whose answers have 1 MiB.
(module
  (import "wasi_snapshot_preview1" "sock_accept" (func $accept (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\00\10\00\00\00\10\00\00\00\04\00\00\13\00\00\00")
  (data (i32.const 1024) "HTTP/1.0 200 OK\r\n\r\n")
  (func (export "_start")
    (local $connection i32) (local $sent i32)
    (loop $next
      (drop (call $accept (i32.const 3) (i32.const 0) (i32.const 16)))
      (local.set $connection (i32.load (i32.const 16)))
      (drop (call $read (local.get $connection) (i32.const 0) (i32.const 1) (i32.const 20)))
      (drop (call $write (local.get $connection) (i32.const 8) (i32.const 1) (i32.const 20)))
      (local.set $sent (i32.const 0))
      (loop $more
        (drop (call $write (local.get $connection) (i32.const 0) (i32.const 1) (i32.const 20)))
        (local.set $sent (i32.add (local.get $sent) (i32.load (i32.const 20))))
        (br_if $more (i32.lt_u (local.get $sent) (i32.const 0x100000))))
      (drop (call $close (local.get $connection)))
      (br $next))))
