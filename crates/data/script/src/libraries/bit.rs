//! `bit`: operations on the 32 lowest bits of numbers.

use std::ffi::c_int;

use super::stack::{Entry, Kind, Stack, function};

pub(super) const FUNCTIONS: &[Entry] = &[
    (c"tobit", function(|stack| push_result(stack, bits(stack, 1)))),
    (c"bnot", function(|stack| push_result(stack, !bits(stack, 1)))),
    (c"band", function(|stack| fold(stack, |acc, next| acc & next))),
    (c"bor", function(|stack| fold(stack, |acc, next| acc | next))),
    (c"bxor", function(|stack| fold(stack, |acc, next| acc ^ next))),
    (c"lshift", function(|stack| shift(stack, |bits, by| bits << by))),
    (c"rshift", function(|stack| shift(stack, |bits, by| bits >> by))),
    (
        c"arshift",
        function(|stack| shift(stack, |bits, by| (bits.cast_signed() >> by).cast_unsigned())),
    ),
    (c"rol", function(|stack| shift(stack, u32::rotate_left))),
    (c"ror", function(|stack| shift(stack, u32::rotate_right))),
    (c"bswap", function(|stack| push_result(stack, bits(stack, 1).swap_bytes()))),
    (c"tohex", function(tohex)),
];

/// The lowest 32 bits of an argument, which is rounded to an integer first.
fn bits(stack: Stack<'_>, argument: c_int) -> u32 {
    // After adding this, the lowest mantissa bit has weight 1, for negative numbers too.
    const ROUNDING_BIAS: f64 = 6_755_399_441_055_744.0; // 2^52 + 2^51
    let bits = (stack.number(argument) + ROUNDING_BIAS).to_bits() as u32;
    if bits == 0 && !stack.is_number(argument) {
        stack.raise_type(argument, c"number");
    }
    bits
}

fn push_result(stack: Stack<'_>, bits: u32) -> c_int {
    stack.push_number(bits.cast_signed().into());
    1
}

fn fold(stack: Stack<'_>, operation: fn(u32, u32) -> u32) -> c_int {
    let first = bits(stack, 1);
    // Iterate in reverse like Redis: the order determines which bad argument is reported.
    let acc = (2..=stack.top()).rev().fold(first, |acc, next| operation(acc, bits(stack, next)));
    push_result(stack, acc)
}

fn shift(stack: Stack<'_>, operation: fn(u32, u32) -> u32) -> c_int {
    let value = bits(stack, 1);
    let by = bits(stack, 2) & 31;
    push_result(stack, operation(value, by))
}

fn tohex(stack: Stack<'_>) -> c_int {
    let mut value = bits(stack, 1);
    let count = if stack.kind(2) == Kind::None { 8 } else { bits(stack, 2).cast_signed() };
    let digits = if count < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
    // `i32::MIN` cannot be negated (CVE-2024-31449).
    let count = count.unsigned_abs().min(8) as usize;
    let mut text = [0; 8];
    for digit in text[..count].iter_mut().rev() {
        *digit = digits[(value & 15) as usize];
        value >>= 4;
    }
    stack.push_bytes(&text[..count]);
    1
}
