//! Parses a script's optional shebang, such as `#!lua flags=no-writes`.

use bytes::Bytes;
use jeton_core::command::RedisError;

/// Redis flags that are accepted but ignored. They concern memory limits, replicas and hash slots.
const IGNORED_FLAGS: [&str; 4] =
    ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
/// Maximum length of the shebang, which is parsed on every call.
const LINE_BYTES_MAX: usize = 1_024;

/// Returns the script without its shebang, and whether the script is declared read-only.
pub(crate) fn parse(script: &Bytes) -> Result<(Bytes, bool), RedisError> {
    let Some(line) = script.strip_prefix(b"#!") else { return Ok((script.clone(), false)) };

    let make_error =
        |message: &str, value: &str| RedisError::new(&format!("ERR {message}: {value}"));
    let end = line.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
    let end = end.ok_or_else(|| RedisError::new("ERR Invalid script shebang"))?;
    let shebang_line = String::from_utf8_lossy(&line[..end]);

    let mut parts = shebang_line.split_whitespace();
    let engine = parts.next().unwrap_or_default();
    if engine != "lua" {
        return Err(make_error("Unexpected engine in script shebang", engine));
    }

    let mut read_only = false;
    for part in parts {
        let flags = part.strip_prefix("flags=");
        let flags = flags.ok_or_else(|| make_error("Unknown lua shebang option", part))?;
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            match flag {
                "no-writes" => read_only = true,
                flag if IGNORED_FLAGS.contains(&flag) => {}
                flag => return Err(make_error("Unexpected flag in script shebang", flag)),
            }
        }
    }

    // Keep the shebang's newline, so that line numbers in errors stay correct.
    Ok((script.slice("#!".len() + end..), read_only))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_in_a_scripts_shebang_line_are_parsed_and_validated() {
        for (script, expected) in [
            ("return 1", Ok(("return 1", false))),
            ("#!lua\nreturn 1", Ok(("\nreturn 1", false))),
            ("#!lua flags=no-writes,allow-oom\r\nreturn 1", Ok(("\nreturn 1", true))),
            ("#!lua", Err("Invalid script shebang")),
            ("#!python\n", Err("Unexpected engine in script shebang: python")),
            ("#!lua name=x\n", Err("Unknown lua shebang option: name=x")),
            ("#!lua flags=x\n", Err("Unexpected flag in script shebang: x")),
        ] {
            let parse_result = parse(&Bytes::from(script));
            let expected = expected.map(|(text, reads)| (Bytes::from(text), reads));
            assert_eq!(
                parse_result,
                expected.map_err(|message| RedisError::new(&format!("ERR {message}")))
            );
        }
    }
}
