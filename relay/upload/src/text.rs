//! Checks of the names, titles and descriptions that people type. An error is the message for them.

/// Checks the name of a link or an invitation.
///
/// # Errors
/// Unless it has 1 to `limit` characters of a-z, 0-9 and -.
pub fn check_name(name: &str, limit: usize) -> Result<(), String> {
    // A longer name is refused below, so its end need not be read.
    let mut within_limit = name.chars().take(limit + 1);
    if let Some(wrong) = within_limit.find(|c| !matches!(c, 'a'..='z' | '0'..='9' | '-')) {
        return Err(format!("the name contains {wrong:?}: use only a-z, 0-9 and -"));
    }
    check_line("name", name, limit)
}

/// Checks a single line. `subject` is what the error calls it, such as "title".
///
/// # Errors
/// If it is empty, has a control character, or is longer than `limit` bytes.
pub fn check_line(subject: &str, line: &str, limit: usize) -> Result<(), String> {
    if line.is_empty() {
        return Err(format!("the {subject} is empty: enter at least one character"));
    }
    if line.contains('\n') {
        return Err(format!("the {subject} contains a line break: write it on one line"));
    }
    check_lines(subject, line, limit)
}

/// Checks any number of lines. `subject` is what the error calls them, such as "description".
///
/// # Errors
/// If they have a control character other than a line break, or more than `limit` bytes.
pub fn check_lines(subject: &str, lines: &str, limit: usize) -> Result<(), String> {
    if let Some(wrong) = lines.chars().take(limit + 1).find(|c| c.is_control() && *c != '\n') {
        return Err(format!("the {subject} contains the control character {wrong:?}: remove it"));
    }

    let len = lines.len();
    if len > limit {
        return Err(format!("the {subject} is too long: {len} bytes, limit {limit}. Shorten it"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_at_the_limit_is_accepted() {
        assert_eq!(check_name("a-1", 3), Ok(()));
        assert_eq!(check_line("title", "äb", 3), Ok(()));
        assert_eq!(check_lines("description", "a\nb", 3), Ok(()));
        assert_eq!(check_lines("description", "", 3), Ok(()));
    }

    #[test]
    fn error_names_the_fault() {
        for (result, fault) in [
            (check_name("", 3), "the name is empty"),
            (check_name("a/b", 3), "the name contains '/'"),
            (check_name("abcd", 3), "the name is too long: 4 bytes, limit 3"),
            (check_line("title", "a\nb", 3), "the title contains a line break"),
            (check_line("title", "a\tb", 3), r"the title contains the control character '\t'"),
            (check_lines("description", "ää", 3), "the description is too long: 4 bytes, limit 3"),
        ] {
            let error = result.unwrap_err();
            assert!(error.starts_with(fault), "{error}");
        }
    }
}
