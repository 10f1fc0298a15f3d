//! Matches paths against ignore rules as kopia does (`internal/wcmatch`), so that a volume keeps the same files
//! whichever of the two backs it up.
//!
//! The syntax is that of `.gitignore`, except that `[^` is no negation. Where a bug makes kopia exclude files that a
//! user would expect to keep, these rules exclude fewer.

use regex::{RegexSet, RegexSetBuilder};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// How many rules are matched together. The automaton of a much larger set has too many states to cache them.
const RULES_PER_SET: usize = 32;
/// The size limit of a compiled set.
const MAX_SET_BYTES: usize = 2 << 20;

/// A list of rules, of which the last one that matches a path decides. Each set has the kinds of its patterns.
pub(super) struct Rules(Vec<(RegexSet, Vec<Kind>)>);

#[derive(Clone, Copy)]
struct Kind {
    is_negation: bool,
    needs_directory: bool,
}

impl Rules {
    /// Leaves out each invalid rule. Rules that are too large to compile exclude nothing, because the part that
    /// is too large may have a negation.
    pub(super) fn new(rules: &[String]) -> Self {
        let translated: Vec<_> = rules.iter().filter_map(|rule| translate(rule)).collect();
        let sets = translated.chunks(RULES_PER_SET).map(|rules| {
            let mut builder = RegexSetBuilder::new(rules.iter().map(|(pattern, _)| pattern));
            let set = builder
                .dot_matches_new_line(true)
                .size_limit(MAX_SET_BYTES)
                .build();
            Some((set.ok()?, rules.iter().map(|(_, kind)| *kind).collect()))
        });
        Self(sets.collect::<Option<_>>().unwrap_or_default())
    }

    /// Whether [`Self::new`] leaves out none of the rules.
    pub(super) fn are_valid(rules: &[String]) -> bool {
        Self::new(rules).0.iter().map(|(set, _)| set.len()).sum::<usize>() == rules.len()
    }

    /// Whether the rules exclude a path, which is relative to the root of the source.
    pub(super) fn exclude(&self, path: &Path, is_dir: bool) -> bool {
        // Each byte that is not UTF-8 counts as one character. `to_string_lossy` would merge some.
        let mut text = "/".to_owned();
        for chunk in path.as_os_str().as_bytes().utf8_chunks() {
            text.push_str(chunk.valid());
            text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
        }

        let last = self.0.iter().rev().find_map(|(set, kinds)| {
            let mut matching = set.matches(&text).into_iter().map(|index| kinds[index]);
            matching.rfind(|kind| is_dir || !kind.needs_directory)
        });
        last.is_some_and(|kind| !kind.is_negation)
    }
}

/// The regular expression for a rule, over paths that begin with a slash. `None` if the rule is invalid.
///
/// kopia lets some wildcards match a slash. Only a negation keeps that bug, because there it keeps files.
fn translate(rule: &str) -> Option<(String, Kind)> {
    let keeps_spaces = matches!(rule.as_bytes(), [_, _] | [.., b'\\', _]);
    let rule = if keeps_spaces { rule } else { rule.trim_end() }.trim_start();
    let glob = rule.strip_prefix('!').unwrap_or(rule);
    let glob = glob.strip_suffix('/').unwrap_or(glob);
    let kind = Kind {
        is_negation: rule.starts_with('!'),
        needs_directory: rule.ends_with('/'),
    };

    let mut pattern = match glob.find('/') {
        None => "(?:^|/)",
        Some(0) => "^",
        Some(_) => "^/",
    }
    .to_owned();
    let mut rest = glob;
    while !rest.is_empty() {
        let before = &glob[..glob.len() - rest.len()];
        if rest.starts_with("**") && (before.is_empty() || before.ends_with('/')) {
            let after = rest.trim_start_matches('*');
            if before.is_empty() || after.is_empty() || after.starts_with('/') {
                pattern += if after.starts_with('/') { "(?:.*/)?" } else { ".*" };
                rest = after.strip_prefix('/').unwrap_or(after);
                continue;
            }
        }

        match take(&mut rest)? {
            '*' => {
                rest = rest.trim_start_matches('*');
                pattern += if kind.is_negation {
                    "(?:[^/]*|[^/]+/)"
                } else {
                    "[^/]*"
                };
            }
            '?' => pattern += "[^/]",
            '[' => pattern += &class(glob, &mut rest, kind)?,
            other => pattern += &literal(unescape(other, &mut rest)?),
        }
    }
    Some((pattern + "$", kind))
}

/// Translates the character class at the start of `rest`, which is the part of `glob` after a `[`.
fn class(glob: &str, rest: &mut &str, kind: Kind) -> Option<String> {
    let negation = if rest.starts_with('!') { "^" } else { "" };
    *rest = &rest[negation.len()..];

    // No name has this character. It keeps the expression valid if the class is empty.
    let mut items = literal('\0');
    while let Some(first) = take(rest).map(|it| (it != ']').then_some(it))? {
        let first = unescape(first, rest)?;
        // kopia recognizes a POSIX class only near the start of a rule, and reads a later one as single characters.
        let position = glob[..glob.len() - rest.len()].chars().count();
        let name = rest.split_once(']')?.0.strip_circumfix(':', ':');
        let name = name.filter(|name| first == '[' && (kind.is_negation || position <= name.len()));

        if rest.starts_with('-') && !rest.starts_with("-]") {
            *rest = &rest[1..];
            let last = unescape(take(rest)?, rest)?;
            items.extend((first <= last).then(|| format!("{}-{}", literal(first), literal(last))));
        } else if let Some(name) = name {
            items += posix_class(name)?;
            *rest = rest.split_once(']')?.1;
        } else {
            items += &literal(first);
        }
    }
    let slash = if kind.is_negation { "" } else { "--/" };
    Some(format!("[[{negation}{items}]{slash}]"))
}

/// Unlike those of the `regex` crate, kopia's POSIX classes are not limited to ASCII.
fn posix_class(name: &str) -> Option<&'static str> {
    Some(match name.to_lowercase().as_str() {
        "alnum" => r"\pL\d",
        "alpha" => r"\pL",
        "ascii" => "[:ascii:]",
        "blank" => r"\p{Zs}\t",
        "cntrl" => r"\p{Cc}",
        "digit" => r"\d",
        "graph" => r"\pL\pM\pN\pP\pS\p{Zs}",
        "lower" => r"\p{Ll}",
        "print" => r"\pL\pM\pN\pP\pS ",
        "punct" => r"\pP\pS",
        "space" => r"\s",
        "upper" => r"\p{Lu}",
        "xdigit" => r"\da-fA-F",
        _ => return None,
    })
}

/// Removes the first character. `None` at the end, and at a NUL, where kopia would cut the rule short.
fn take(rest: &mut &str) -> Option<char> {
    let first = rest.chars().next().filter(|first| *first != '\0')?;
    *rest = &rest[first.len_utf8()..];
    Some(first)
}

fn unescape(character: char, rest: &mut &str) -> Option<char> {
    if character == '\\' {
        take(rest)
    } else {
        Some(character)
    }
}

fn literal(character: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(character))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;

    /// `rules` has one rule on each line. The path of a directory ends with a slash.
    fn excludes(rules: &str, path: &[u8]) -> bool {
        let rules: Vec<_> = rules.lines().map(str::to_owned).collect();
        let directory = path.strip_suffix(b"/");
        let path = Path::new(OsStr::from_bytes(directory.unwrap_or(path)));
        Rules::new(&rules).exclude(path, directory.is_some())
    }

    #[test]
    fn rules_exclude_what_kopia_excludes() {
        // The rules, the paths that they exclude and the paths that they keep.
        for (rules, excluded, kept) in [
            (
                "*.tmp",
                "a.tmp|.tmp|d/a.tmp/|a\n.tmp",
                "a.tmp2|atmp|a.TMP|a.tmp\n",
            ),
            ("/a", "a|a/", "d/a|ab"),
            ("d/a", "d/a", "e/d/a"),
            ("a/", "a/|d/a/", "a"),
            ("d/*", "d/a", "d/|d/e/a"),
            ("**", "a|d/a", ""),
            ("**/d/a", "d/a|e\n/f/d/a", "ed/a"),
            ("d/**", "d/a|d/e/a", "d/"),
            ("d/**/a", "d/a|d/e/f/a", "d/ba"),
            ("/d/**a", "d/a|d/ba", "d/e/f/a"),
            ("**d/a", "d/a|e/fd/a", "e/a"),
            ("?", "a|é", "ab"),
            ("[a-cé]", "b|é", "d|-"),
            ("[!a]", "b|é", "a"),
            ("[^a]", "^|a", "b"),
            ("[a-]\n[\\]&&~]", "a|-|]|&|~", "b"),
            ("[z-a]\n[]\nb", "b", "a|z"),
            ("[[:digit:]_]", "1|٣|_", "d"),
            ("[[:UPPER:]]", "A|É", "a"),
            ("file[[:digit:]]", "filed]", "file1"),
            ("*.{a,b}", "x.{a,b}", "x.a"),
            ("\\*\n\\!a\n(b)+", "*|!a|(b)+", "a|b"),
            ("  ab \t", "ab", "ab | ab"),
            ("a\\ \nb ", "a |b ", "a|b"),
            ("*.log\n !keep*", "a.log", "keep.log"),
            ("!keep*\n*.log", "keep.log", "keep"),
            ("*\n!*/", "a|d/a", "d/"),
            ("*\n!a*b\n!c[!x]d", "a/b", "ax/b|c/d"),
            ("\n/\n!", "", "a|a/"),
            // kopia fails the backup.
            ("a[\nb\nc\\\n[[:foo:]]", "b", "a[|c|c\\|f]"),
            // kopia also excludes the paths that these keep.
            ("a*b", "axb", "ax/b"),
            ("a[!x]b\n[!x]c", "ayb|yc", "a/b|c"),
            ("*.log\n!**/keep.log", "a.log", "keep.log|d/e/keep.log"),
            ("*\n!file[[:digit:]]", "filex", "file1"),
            ("a\0b", "", "a"),
        ] {
            for (paths, expected) in [(excluded, true), (kept, false)] {
                for path in paths.split_terminator('|') {
                    assert_eq!(excludes(rules, path.as_bytes()), expected, "{rules:?}: {path:?}");
                }
            }
        }
    }

    #[test]
    fn last_matching_rule_decides_in_a_long_list() {
        let rules = format!("*.log\n!b.log\n{}!a.log\nb.log", "other\n".repeat(RULES_PER_SET));
        let excluded = [b"a.log", b"b.log", b"c.log"].map(|path| excludes(&rules, path));
        assert_eq!(excluded, [false, true, true]);
    }

    #[test]
    fn each_byte_that_is_not_utf_8_is_one_character() {
        assert!(excludes("*.tmp", b"caf\xe9/\xff.tmp"));
        assert!(excludes("a??", b"a\xe2\x82"));
        assert!(!excludes("a?", b"a\xe2\x82"));
    }

    #[test]
    fn every_posix_class_compiles() {
        let names = "alnum alpha ascii blank cntrl digit graph lower print punct space upper xdigit";
        let rules: Vec<_> = names.split(' ').map(|name| format!("[[:{name}:]]")).collect();
        assert!(Rules::are_valid(&rules));
    }

    #[test]
    fn rules_that_need_too_much_memory_are_invalid() {
        let rules = |rule: &str| (0..1000).map(|n| format!("{rule}{n}")).collect::<Vec<_>>();
        assert!(Rules::are_valid(&rules("**/cache-*/[a-z]?*.tmp")));
        assert!(!Rules::are_valid(&rules(&format!(
            "!{}",
            "[[:graph:]]".repeat(5)
        ))));
    }
}
