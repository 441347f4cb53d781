;; A CGI handler that appends the request's body to a file in its volume, syncs it, and answers with the whole file.
;; It traps on any error. The file must stay below 63 KiB.
(module
  (import "wasi_snapshot_preview1" "path_open" (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_sync" (func $sync (param i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 32) "journal")
  (data (i32.const 998) "Content-Type: text/plain\n\n") ;; the file follows at 1024
  (func $check (param $errno i32)
    (if (local.get $errno) (then unreachable)))
  (func $set_buffer (param $at i32) (param $end i32)
    (i32.store (i32.const 0) (local.get $at))
    (i32.store (i32.const 4) (i32.sub (local.get $end) (local.get $at))))
  ;; Returns the end of the data.
  (func $read_all (param $fd i32) (param $at i32) (result i32)
    (loop $next
      (call $set_buffer (local.get $at) (i32.const 65536))
      (call $check (call $read (local.get $fd) (i32.const 0) (i32.const 1) (i32.const 8)))
      (local.set $at (i32.add (local.get $at) (i32.load (i32.const 8))))
      (br_if $next (i32.load (i32.const 8))))
    (local.get $at))
  (func $write_all (param $fd i32) (param $at i32) (param $end i32)
    (loop $next
      (call $set_buffer (local.get $at) (local.get $end))
      (call $check (call $write (local.get $fd) (i32.const 0) (i32.const 1) (i32.const 8)))
      (local.set $at (i32.add (local.get $at) (i32.load (i32.const 8))))
      (br_if $next (i32.lt_u (local.get $at) (local.get $end)))))
  (func (export "_start")
    (local $file i32) (local $old_end i32) (local $new_end i32)
    ;; Descriptor 4 is the volume. The file is created if necessary, with the rights to read, write and sync.
    (call $check (call $open (i32.const 4) (i32.const 0) (i32.const 32) (i32.const 7) (i32.const 1)
      (i64.const 82) (i64.const 0) (i32.const 0) (i32.const 16)))
    (local.set $file (i32.load (i32.const 16)))
    (local.set $old_end (call $read_all (local.get $file) (i32.const 1024)))
    (local.set $new_end (call $read_all (i32.const 0) (local.get $old_end)))
    (call $write_all (local.get $file) (local.get $old_end) (local.get $new_end))
    (call $check (call $sync (local.get $file)))
    (call $write_all (i32.const 1) (i32.const 998) (local.get $new_end))))
