//! Formats numbers in a human-readable form.

/// Formats a number with commas between thousands.
pub fn format_number(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a count with its noun, such as "1 login" or "1,200 logins".
pub fn format_count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", format_number(number), if number == 1 { "" } else { "s" })
}

/// Formats a latency in milliseconds.
pub fn format_latency(micros: u64) -> String {
    format!("{:.2} ms", micros as f64 / 1_000.0)
}
