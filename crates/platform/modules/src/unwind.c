/* A frame that lets the panic of a Rust module unwind the module's own frames, and so release its locks.
 *
 * Before the unwinder runs any destructor, it looks for a frame that would catch the panic, and gives up if there is none.
 * A build with `panic = "abort"` has none. Only assembler directives can name the routine that answers for a frame. */

#include <stdlib.h>
#include <unwind.h>

/* "MOZ\0RUST". The order of the bytes depends on the module's version of Rust. */
#define RUST_PANIC 0x4d4f5a0052555354ULL

__attribute__((visibility("hidden"), used)) _Unwind_Reason_Code slotward_stop_panic(
    int version, _Unwind_Action actions, _Unwind_Exception_Class kind, struct _Unwind_Exception *exception,
    struct _Unwind_Context *context) {
    (void)version, (void)exception, (void)context;
    if (kind != RUST_PANIC && kind != __builtin_bswap64(RUST_PANIC)) return _URC_CONTINUE_UNWIND;
    if (actions & _UA_SEARCH_PHASE) return _URC_HANDLER_FOUND;
    /* An `extern "C"` callback aborts before the panic gets here. Either way, `recovery.rs` ends the call. */
    abort();
}

void slotward_call_below_panics(void (*work)(void *), void *data) {
    /* 0x1b: the address is stored as 32 bits, relative to its own place. */
    __asm__ volatile(".cfi_personality 0x1b, slotward_stop_panic");
    work(data);
    /* A tail call would remove this frame. */
    __asm__ volatile("");
}
