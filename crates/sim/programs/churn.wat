;; Deletes the file of its first volume. If there is none, writes one until it gets ENOSPC.
(module
  (import "wasi_snapshot_preview1" "path_open" (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "path_unlink_file" (func $unlink (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  ;; The buffers: the whole memory, and the two lines.
  (data (i32.const 0) "\00\00\00\00\00\00\01\00" "\68\00\00\00\09\00\00\00" "\71\00\00\00\07\00\00\00")
  (data (i32.const 100) "heap" "unlinked\n" "ENOSPC\n")
  (func $print (param $buffer i32)
    (drop (call $write (i32.const 1) (local.get $buffer) (i32.const 1) (i32.const 36))))
  (func (export "_start") (local $errno i32)
    (if (i32.eqz (call $unlink (i32.const 4) (i32.const 100) (i32.const 4)))
      (then (call $print (i32.const 8)) (return)))
    (drop (call $open (i32.const 4) (i32.const 0) (i32.const 100) (i32.const 4) (i32.const 1)
      (i64.const 66) (i64.const 0) (i32.const 0) (i32.const 32)))
    (loop $more
      (local.set $errno (call $write (i32.load (i32.const 32)) (i32.const 0) (i32.const 1) (i32.const 36)))
      (br_if $more (i32.eqz (local.get $errno))))
    (if (i32.eq (local.get $errno) (i32.const 51)) (then (call $print (i32.const 16))))))
