//! Geohash and distance arithmetic for the `GEO*` commands and for `GEO` fields.

/// Geohash bits per coordinate. Both together fit in a double's mantissa.
pub const BITS: u32 = 26;
/// The latitude limit of the Web Mercator projection (EPSG:900913).
pub const LATITUDE_MAX: f64 = 85.051_128_78;
/// The radius that Redis uses, in metres.
pub const EARTH_RADIUS: f64 = 6_372_797.560_856;

/// Haversine distance in metres between two (longitude, latitude) points in degrees.
pub fn distance(from: (f64, f64), to: (f64, f64)) -> f64 {
    let from_latitude = from.1.to_radians();
    let to_latitude = to.1.to_radians();
    let sin_longitude = ((to.0 - from.0).to_radians() / 2.0).sin();
    let sin_latitude = ((to_latitude - from_latitude) / 2.0).sin();
    let square = sin_latitude * sin_latitude
        + from_latitude.cos() * to_latitude.cos() * sin_longitude * sin_longitude;
    2.0 * EARTH_RADIUS * square.sqrt().min(1.0).asin()
}

/// Moves the bits of a 32-bit number to the even positions.
#[inline]
pub fn spread(bits: u64) -> u64 {
    const STEPS: [(u32, u64); 5] = [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ];
    STEPS.iter().fold(bits & 0xffff_ffff, |bits, (shift, mask)| (bits | bits << shift) & mask)
}

/// The inverse of [`spread`]. Ignores the odd positions.
#[inline]
pub fn gather(bits: u64) -> u64 {
    const STEPS: [(u32, u64); 5] = [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ];
    let bits = bits & 0x5555_5555_5555_5555;
    STEPS.iter().fold(bits, |bits, (shift, mask)| (bits | bits >> shift) & mask)
}
