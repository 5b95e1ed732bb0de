//! A proxy that gives MinIO the faults and restrictions of other storage.

use std::{
    io::{self, BufRead, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    thread,
};

use super::Storage;

/// Answers a request.
pub(super) type Rule = fn(Request) -> io::Result<()>;

pub(super) struct Request {
    pub(super) head: String,
    pub(super) client: TcpStream,
    body: Vec<u8>,
    upstream: String,
}

impl Storage {
    /// The same bucket, as seen through a proxy with this rule.
    pub(super) fn behind(&self, rule: Rule) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxied = Self::at(format!("http://{}", listener.local_addr().unwrap()));
        let upstream = self.endpoint.replace("http://", "");
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let upstream = upstream.clone();
                thread::spawn(move || Request::read(client, upstream).and_then(rule));
            }
        });
        proxied
    }
}

impl Request {
    fn read(client: TcpStream, upstream: String) -> io::Result<Self> {
        let mut reader = BufReader::new(&client);
        let head = read_head(&mut reader)?;
        let lowercase = head.to_lowercase();
        let length = lowercase
            .lines()
            .find_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        reader.read_exact(&mut body)?;
        Ok(Self {
            head,
            client,
            body,
            upstream,
        })
    }

    pub(super) fn is_listing(&self) -> bool {
        self.head.contains("list-type=2")
    }

    pub(super) fn completes_upload(&self) -> bool {
        self.head.starts_with("POST") && self.head.contains("uploadId=")
    }

    pub(super) fn is_read(&self) -> bool {
        self.head.starts_with("GET") && !self.is_listing()
    }

    /// Returns the head and body of MinIO's response. HTTP/1.0 has no chunks, and ends the connection.
    pub(super) fn forward(&self) -> io::Result<(String, Vec<u8>)> {
        let mut server = TcpStream::connect(&self.upstream)?;
        server.write_all(self.head.replacen("HTTP/1.1", "HTTP/1.0", 1).as_bytes())?;
        server.write_all(&self.body)?;
        let mut reader = BufReader::new(server);
        let (head, mut body) = (read_head(&mut reader)?, Vec::new());
        reader.read_to_end(&mut body)?;
        Ok((head, body))
    }

    pub(super) fn pass(self) -> io::Result<()> {
        self.alter(|_, _| ())
    }

    /// Changes the response, whose body must keep its length.
    pub(super) fn alter(mut self, change: fn(&mut String, &mut [u8])) -> io::Result<()> {
        let (mut head, mut body) = self.forward()?;
        change(&mut head, &mut body);
        self.client.write_all(&[head.as_bytes(), &body].concat())
    }

    pub(super) fn answer(mut self, status: u16, text: &str) -> io::Result<()> {
        write!(self.client, "HTTP/1.0 {status} -\r\n\r\n{text}")
    }

    pub(super) fn deny_if(self, is_denied: fn(&Self) -> bool) -> io::Result<()> {
        if is_denied(&self) {
            self.answer(403, "<Error><Code>AccessDenied</Code></Error>")
        } else {
            self.pass()
        }
    }
}

fn read_head(reader: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    Ok(head)
}
