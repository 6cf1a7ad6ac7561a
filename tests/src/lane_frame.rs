//! An independent implementation of the lanes' framing, for hostile peers:
//! `kind u8 | id varint | body length varint | body`.

use std::io;

use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::Stream;

pub async fn write(stream: &mut Stream, kind: u8, id: u64, body: &[u8]) -> io::Result<()> {
    let mut frame = vec![kind];
    for mut value in [id, body.len() as u64] {
        while value >= 0x80 {
            frame.push(value as u8 | 0x80);
            value >>= 7;
        }
        frame.push(value as u8);
    }
    frame.extend_from_slice(body);

    stream.write_all(&frame).await?;
    stream.flush().await
}

/// Returns the kind and body of the next frame, skipping the lane's `Ready` frames.
pub async fn read_answer(stream: &mut Stream) -> io::Result<(u8, Vec<u8>)> {
    const READY: u8 = 5;
    loop {
        let kind = read_byte(stream).await?;
        let _id = read_varint(stream).await?;
        let mut body = vec![0; read_varint(stream).await? as usize];
        stream.read_exact(&mut body).await?;
        if kind != READY {
            return Ok((kind, body));
        }
    }
}

async fn read_varint(stream: &mut Stream) -> io::Result<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = read_byte(stream).await?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Ok(value)
}

async fn read_byte(stream: &mut Stream) -> io::Result<u8> {
    let mut byte = [0];
    stream.read_exact(&mut byte).await?;
    Ok(byte[0])
}
