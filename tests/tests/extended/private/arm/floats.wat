;; Written by hand. Prints the bits of results for which the instructions of x86-64 and ARM64 differ, and then traps.
(module
  (import "wasi_snapshot_preview1" "fd_write" (func $fd_write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  ;; Operands in memory cannot be folded by the compiler. As f32: 0, -1, a negative NaN with a payload, and 2^40.
  (data (i32.const 0) "\00\00\00\00" "\00\00\80\bf" "\01\00\a0\ff" "\00\00\80\53")
  ;; The buffer to print: 96 bytes at address 32.
  (data (i32.const 16) "\20\00\00\00" "\60\00\00\00")
  (func (export "_start") (local $all v128)
    (local.set $all (v128.load (i32.const 0)))
    (f32.store (i32.const 32) (f32.div (f32.load (i32.const 0)) (f32.load (i32.const 0))))
    (f32.store (i32.const 36) (f32.min (f32.load (i32.const 4)) (f32.load (i32.const 8))))
    (f64.store (i32.const 40) (f64.promote_f32 (f32.load (i32.const 8))))
    (v128.store (i32.const 48) (f32x4.sqrt (local.get $all)))
    (v128.store (i32.const 64) (f32x4.max (local.get $all) (f32x4.neg (local.get $all))))
    (v128.store (i32.const 80) (f32x4.nearest (local.get $all)))
    (v128.store (i32.const 96) (i32x4.trunc_sat_f32x4_s (local.get $all)))
    (v128.store (i32.const 112) (f64x2.promote_low_f32x4 (v128.load (i32.const 8))))
    (drop (call $fd_write (i32.const 1) (i32.const 16) (i32.const 1) (i32.const 24)))
    (i32.store (i32.const 0) (i32.trunc_f32_s (f32.load (i32.const 12))))))
