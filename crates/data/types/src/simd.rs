//! Runtime SIMD dispatch: compiles a function for both the baseline CPU and AVX2.

/// Defines functions that are compiled for the baseline CPU and again with AVX2, and that pick a
/// version at run time. The body must be an `#[inline(always)]` function.
///
/// The calling module must allow `unsafe_code`: calling the SIMD version is only sound after the
/// feature detection that this macro performs.
#[macro_export]
macro_rules! widened {
    ($($(#[$doc:meta])* $vis:vis fn $name:ident($($arg:ident: $t:ty),*) $(-> $out:ty)? = $body:path;)*) => {$(
        $(#[$doc])*
        #[inline]
        $vis fn $name($($arg: $t),*) $(-> $out)? {
            #[cfg(target_arch = "x86_64")]
            {
                #[target_feature(enable = "avx2,bmi1,bmi2,popcnt")]
                fn wide($($arg: $t),*) $(-> $out)? {
                    $body($($arg),*)
                }
                if $crate::has_simd_features() {
                    // SAFETY: these CPU features were detected above.
                    return unsafe { wide($($arg),*) };
                }
            }
            $body($($arg),*)
        }
    )*};
}

/// Whether the CPU supports the features that the SIMD versions from [`widened!`] need.
#[cfg(target_arch = "x86_64")]
#[inline]
pub fn has_simd_features() -> bool {
    std::arch::is_x86_feature_detected!("avx2")
        && std::arch::is_x86_feature_detected!("bmi1")
        && std::arch::is_x86_feature_detected!("bmi2")
        && std::arch::is_x86_feature_detected!("popcnt")
}
