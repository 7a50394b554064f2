//! A proxy that lets a test see and change each command.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};

use crate::{Relay, Server, relay};

/// `inspect` gets the words of each command.
pub fn start(server: &Server, inspect: impl Fn(&mut Vec<Vec<u8>>) + Send + Sync + 'static) -> Relay {
    Relay::start(server, move |client, mut server| {
        relay::pass(&server, &client)?;
        let mut client = BufReader::new(client);
        while let Some(mut command) = read_command(&mut client) {
            inspect(&mut command);
            server.write_all(&redis::Cmd::new().arg(&command).get_packed_command())?;
        }
        server.shutdown(Shutdown::Both)
    })
}

/// Like [`start`], but the default user loses `EVALSHA`, so that every script comes with its text.
pub fn with_script_texts(
    server: &Server,
    inspect: impl Fn(&mut Vec<Vec<u8>>) + Send + Sync + 'static,
) -> Relay {
    server.command(&["ACL", "SETUSER", "default", "-evalsha"]);
    start(server, inspect)
}

fn read_command(client: &mut BufReader<TcpStream>) -> Option<Vec<Vec<u8>>> {
    let read_length =
        |client: &mut BufReader<TcpStream>| client.lines().next()?.ok()?.get(1..)?.parse::<usize>().ok();
    (0..read_length(client)?)
        .map(|_| {
            let mut bytes = vec![0; read_length(client)? + 2];
            client.read_exact(&mut bytes).ok()?;
            bytes.truncate(bytes.len() - 2);
            Some(bytes)
        })
        .collect()
}
