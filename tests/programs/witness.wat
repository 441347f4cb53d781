;; Tells the host at PORT that it runs: sends a count, waits for the answer, sleeps, and so on.
;; It keeps the count on its stack, in a global and in memory, and traps if they differ.
(module
  (import "wasi_snapshot_preview1" "sock_open" (func $open (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_connect" (func $connect (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
  (memory (export "memory") 1)
  (type $action (func (result i32)))
  (table 1 funcref)
  (elem (i32.const 0) $beat)
  (global $count (mut f64) (f64.const 0))
  ;; Places and lengths of the host's address, of the count and of the answer; then the address.
  (data (i32.const 0) "\18\00\00\00\04\00\00\00\fc\ff\00\00\04\00\00\00\28\00\00\00\01\00\00\00\0a\00\02\02")
  (func $beat (result i32)
    (drop (call $poll (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 36)))
    (drop (call $write (i32.load (i32.const 32)) (i32.const 8) (i32.const 1) (i32.const 36)))
    (drop (call $read (i32.load (i32.const 32)) (i32.const 16) (i32.const 1) (i32.const 36)))
    (i32.load (i32.const 36)))
  (func (export "_start") (local $count i32)
    (i64.store (i32.const 88) (i64.const 10000000))
    (loop $connections
      (drop (call $open (i32.const 1) (i32.const 2) (i32.const 32)))
      (drop (call $connect (i32.load (i32.const 32)) (i32.const 0) (i32.const PORT)))
      (loop $beats
        (if (i32.ne (local.get $count) (i32.load (i32.const 65532))) (then (unreachable)))
        (if (f64.ne (f64.convert_i32_u (local.get $count)) (global.get $count)) (then (unreachable)))
        (i32.store (i32.const 65532) (local.tee $count (i32.add (local.get $count) (i32.const 1))))
        (global.set $count (f64.add (global.get $count) (f64.const 1)))
        (br_if $beats (call_indirect (type $action) (i32.const 0))))
      (drop (call $close (i32.load (i32.const 32))))
      (br $connections))))
