//! Asks the CPU to load memory into its cache, without waiting for it.

/// The length of a cache line on the usual x86-64 and AArch64 processors.
const LINE_LEN: usize = 64;

/// Prefetches `len` bytes at `start`. Any address is allowed, because nothing is read.
#[inline(always)]
pub(super) fn prefetch(start: *const u8, len: usize) {
    // The number of steps does not depend on the address, so it is a constant for most callers.
    let mut left = len;
    while left > LINE_LEN {
        prefetch_line(start.wrapping_add(left - 1));
        left -= LINE_LEN;
    }
    prefetch_line(start.wrapping_add(left).wrapping_sub(1));
    prefetch_line(start);
}

/// Prefetches `value` itself, but not what it points to.
#[inline(always)]
pub(in crate::tree) fn prefetch_value<T>(value: &T) {
    prefetch(std::ptr::from_ref(value).cast(), size_of::<T>());
}

#[inline(always)]
fn prefetch_line(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: every x86-64 processor has this instruction. It neither faults nor changes memory.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: every AArch64 processor has this instruction. It neither faults nor changes memory.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    let _ = address;
}
