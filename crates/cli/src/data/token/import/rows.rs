//! Reads the rows of a file with tokens, in any of its formats: JSON Lines, a JSON array, or CSV.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Deserializer, Map, Value};

use super::csv;

/// The meaning of a column or member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Field {
    /// The token's text.
    Token,
    /// The SHA-256 of the token's text.
    Digest,
    Subject,
    Client,
    Device,
    /// When the token expires.
    ExpiresAt,
    /// When the token was issued.
    IssuedAt,
    /// An attribute with this name.
    Attribute(String),
}

impl Field {
    /// Finds a field by its name, in any spelling: `client_id`, `clientId`, `Client ID`.
    fn named(name: &str) -> Option<Self> {
        let trimmed = name.trim();
        if let Some(attribute) = trimmed.strip_prefix("attribute.") {
            return Some(Self::Attribute(attribute.to_owned()));
        }
        let letters = trimmed.chars().filter(char::is_ascii_alphanumeric);
        let plain: String = letters.map(|letter| letter.to_ascii_lowercase()).collect();
        Some(match plain.as_str() {
            "token" | "refreshtoken" | "tokenvalue" | "refreshtokenvalue" => Self::Token,
            "digest" | "sha256" | "tokendigest" | "tokensha256" | "tokenhash" | "hash"
            | "refreshtokenhash" | "refreshtokensha256" => Self::Digest,
            "subject" | "sub" | "user" | "userid" | "username" | "subjectid" | "accountid" => {
                Self::Subject
            }
            "client" | "clientid" | "appid" | "applicationid" => Self::Client,
            "device" | "deviceid" => Self::Device,
            "expiresat"
            | "expires"
            | "exp"
            | "expiration"
            | "expirationtime"
            | "expiry"
            | "refreshtokenexpiresat" => Self::ExpiresAt,
            "issuedat"
            | "iat"
            | "createdat"
            | "created"
            | "creationtime"
            | "issued"
            | "refreshtokenissuedat" => Self::IssuedAt,
            _ => return None,
        })
    }
}

/// The values of a row, without empty ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Row {
    pub line: usize,
    pub values: BTreeMap<Field, String>,
}

/// A row with an error.
#[derive(Debug, PartialEq, Eq)]
pub struct Problem {
    pub line: usize,
    pub why: String,
}

/// The content of a file.
#[derive(Debug, Default)]
pub struct Rows {
    pub rows: Vec<Result<Row, Problem>>,
    /// Names that have no meaning here.
    pub unknown: BTreeSet<String>,
}

impl Rows {
    /// Reads a file. Returns an error if the whole file is unreadable.
    pub fn read(text: &str) -> Result<Self, String> {
        if text.contains('\r') && !text.contains('\n') {
            // Old Mac programs end lines like this.
            return Self::read(&text.replace('\r', "\n"));
        }
        let mut rows = Self::default();
        match text.trim_start().chars().next() {
            None => {}
            Some('{') => rows.read_lines(text),
            Some('[') => rows.read_array(text)?,
            Some(_) => rows.read_csv(text)?,
        }
        Ok(rows)
    }

    /// Reads one object per line. If objects span several lines, reads them one after the other.
    fn read_lines(&mut self, text: &str) {
        let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
        let whole = |line: &str| serde_json::from_str::<Map<String, Value>>(line.trim());
        if whole(first).is_err_and(|error| error.is_eof()) {
            let mut objects = Deserializer::from_str(text).into_iter::<Map<String, Value>>();
            let mut at = 0;
            while let Some(object) = objects.next() {
                let begins = text[at..].find('{').map_or(at, |brace| at + brace);
                let line = text[..begins].matches('\n').count() + 1;
                at = objects.byte_offset();
                let failed = object.is_err();
                self.push(line, object.map_err(|error| no_object(&error)));
                if failed {
                    // It is unknown where the next object begins.
                    break;
                }
            }
            return;
        }
        for (place, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
            // Some people turn an array into lines and keep the commas.
            let object = whole(line.trim_end().trim_end_matches(','));
            self.push(place + 1, object.map_err(|error| no_object(&error)));
        }
    }

    fn read_array(&mut self, text: &str) -> Result<(), String> {
        let values: Vec<Value> = serde_json::from_str(text).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            format!("it is not a valid JSON array from line {line}, column {column}")
        })?;
        // An array has no lines of its own, so its entries are counted.
        for (place, value) in values.into_iter().enumerate() {
            let object = match value {
                Value::Object(object) => Ok(object),
                _ => Err("it is not a JSON object".to_owned()),
            };
            self.push(place + 1, object);
        }
        Ok(())
    }

    fn push(&mut self, line: usize, object: Result<Map<String, Value>, String>) {
        let row = object.and_then(|object| self.row_of(line, object));
        self.rows.push(row.map_err(|why| Problem { line, why }));
    }

    fn row_of(&mut self, line: usize, object: Map<String, Value>) -> Result<Row, String> {
        let mut row = Row { line, ..Row::default() };
        for (name, value) in object {
            if let ("attributes", Value::Object(attributes)) = (name.as_str(), &value) {
                for (name, value) in attributes {
                    row.add(Field::Attribute(name.clone()), name, text_of(value, name)?)?;
                }
                continue;
            }
            match Field::named(&name) {
                Some(field) => row.add(field, &name, text_of(&value, &name)?)?,
                None => drop(self.unknown.insert(name)),
            }
        }
        Ok(row)
    }

    fn read_csv(&mut self, text: &str) -> Result<(), String> {
        let is_header = |line: &&str| {
            let separator = csv::separator(line);
            let names = line.split(separator).map(|name| name.trim().trim_matches('"'));
            let known: Vec<Field> = names.filter_map(Field::named).collect();
            known.contains(&Field::Token) || known.contains(&Field::Digest)
        };
        let header = text.lines().find(is_header).ok_or(
            "no line names a column \"token\" (or \"digest\"): a CSV file needs a header with the \
             columns token, subject and client",
        )?;
        let separator = csv::separator(header);
        let mut rows = csv::rows(text, separator)
            .map_err(|line| format!("the quotation mark in line {line} is never closed"))?
            .into_iter()
            .skip_while(|row| !is_header(&row.cells.join(&separator.to_string()).as_str()));
        let names = rows.next().map(|row| row.cells).unwrap_or_default();
        let fields: Vec<Option<Field>> = names.iter().map(|name| Field::named(name)).collect();
        let unknown =
            names.iter().zip(&fields).filter(|(name, it)| it.is_none() && !name.is_empty());
        self.unknown.extend(unknown.map(|(name, _)| name.trim().to_owned()));
        for cells in rows {
            let line = cells.line;
            let row = row_of_cells(cells, &names, &fields);
            self.rows.push(row.map_err(|why| Problem { line, why }));
        }
        Ok(())
    }
}

fn row_of_cells(
    cells: csv::Cells,
    names: &[String],
    fields: &[Option<Field>],
) -> Result<Row, String> {
    if cells.cells.len() > fields.len() {
        let (cells, columns) = (cells.cells.len(), fields.len());
        return Err(format!(
            "it has {cells} cells, but the header has {columns}: is a quotation mark missing?"
        ));
    }
    let mut row = Row { line: cells.line, ..Row::default() };
    for ((value, field), name) in cells.cells.into_iter().zip(fields).zip(names) {
        if let Some(field) = field {
            row.add(field.clone(), name, value)?;
        }
    }
    Ok(row)
}

impl Row {
    fn add(&mut self, field: Field, name: &str, value: String) -> Result<(), String> {
        let value = value.trim();
        // Databases write these for a missing value.
        if value.is_empty() || value.eq_ignore_ascii_case("null") || value == "\\N" {
            return Ok(());
        }
        match self.values.insert(field, value.to_owned()) {
            Some(other) if other != value => {
                Err(format!("\"{name}\" appears twice, with different values"))
            }
            _ => Ok(()),
        }
    }
}

/// Describes the error in a text that is no object, without repeating the text.
fn no_object(error: &serde_json::Error) -> String {
    format!("it is not a valid JSON object from column {}", error.column())
}

fn text_of(value: &Value, name: &str) -> Result<String, String> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text.clone()),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        Value::Array(_) | Value::Object(_) => Err(format!("\"{name}\" is neither text nor number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<Result<(usize, String), (usize, String)>> {
        let rows = Rows::read(text).unwrap().rows.into_iter();
        let found = rows.map(|row| match row {
            Ok(row) => Ok((row.line, row.values.into_values().collect::<Vec<_>>().join(" "))),
            Err(problem) => Err((problem.line, problem.why)),
        });
        found.collect()
    }

    #[test]
    fn one_table_is_the_same_in_every_form() {
        let want = [Ok((1, "t1 alice web 5".to_owned())), Ok((2, "t2 bob web".to_owned()))];
        let first = r#"{"refresh_token":"t1","sub":"alice","clientId":"web","exp":5,"x":1}"#;
        let second = r#"{"refresh_token":"t2","sub":"bob","clientId":"web","exp":null}"#;
        for text in [format!("{first}\n{second}\n"), format!("[{first},\n{second}]")] {
            assert_eq!(read(&text), want, "{text}");
        }
        assert_eq!(read(&format!("{first},\r\n{second}"))[1], want[1]);
        let pretty = first.replace('{', "{\n ").replace(',', ",\n ");
        let lines: Vec<_> = read(&format!("{pretty}\n{pretty}"));
        assert_eq!((&lines[0], lines[1].as_ref().unwrap().0), (&want[0], 7));

        for csv in [
            "Refresh Token,sub,client_id,exp,x\nt1,alice,web,5,1\nt2,bob,web,,\n",
            "Refresh Token,sub,client_id,exp\rt1,alice,web,5\rt2,bob,web,\r",
            "Export of 3 May\r\n\r\ntoken;subject;client;expires\r\n\
             t1;alice;web;5\r\nt2;\"bob\";web;NULL",
        ] {
            let found: Vec<String> = read(csv).into_iter().map(|row| row.unwrap().1).collect();
            assert_eq!(found, ["t1 alice web 5", "t2 bob web"], "{csv}");
        }
        assert!(read(" \n").is_empty());
    }

    #[test]
    fn a_line_that_is_wrong_is_named_and_the_others_are_read() {
        let found = read("{\"token\":\"t1\"}\n{\"token\":\n{\"token\":[1]}\n\n{\"token\":\"t2\"}");
        assert_eq!(found[0], Ok((1, "t1".to_owned())));
        assert!(
            matches!(&found[1], Err((2, why)) if why.contains("not a valid JSON object")),
            "{found:?}"
        );
        assert!(matches!(&found[2], Err((3, why)) if why.contains("\"token\"")), "{found:?}");
        assert_eq!(found[3], Ok((5, "t2".to_owned())));
        let found = read("token,subject\nt1,a,b\nt2,c");
        assert!(matches!(&found[0], Err((2, why)) if why.contains("3 cells")), "{found:?}");
        assert_eq!(found[1], Ok((3, "t2 c".to_owned())));
    }

    #[test]
    fn a_file_that_is_none_of_these_is_an_error() {
        for (text, words) in [
            ("t1\nt2\n", "needs a header"),
            ("[{}", "JSON array"),
            ("token,subject\n\"t1,a\n", "line 2"),
        ] {
            let error = Rows::read(text).unwrap_err();
            assert!(error.contains(words), "{text}: {error}");
        }
        let names = Rows::read("token,Scope,subject\n").unwrap().unknown;
        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["Scope"]);
    }
}
