//! Tests with real sockets. Skipped if the kernel does not allow `io_uring`.

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::ReadBuf;
use tokio::task::{spawn_local, yield_now};

use crate::state::ReadState;
use crate::{Ring, Socket};

fn with_ring(test: impl AsyncFnOnce(Ring)) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().on_thread_unpark(crate::reap);
    builder.build_local(tokio::runtime::LocalOptions::default()).unwrap().block_on(async {
        match Ring::start() {
            Ok(ring) => test(ring).await,
            Err(error) => {
                let refusals = [libc::ENOSYS, libc::EPERM, libc::EINVAL].map(Some);
                assert!(refusals.contains(&error.raw_os_error()), "{error}");
            }
        }
    });
}

/// Our end, and the client's.
fn pair(ring: &Ring) -> (Socket, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (ours, _) = listener.accept().unwrap();
    ours.set_nonblocking(true).unwrap();
    ours.set_nodelay(true).unwrap();
    client.set_nodelay(true).unwrap();
    (ring.adopt(ours), client)
}

async fn read(socket: &Socket, capacity: usize) -> Vec<u8> {
    let mut bytes = vec![0; capacity];
    let mut buffer = ReadBuf::new(&mut bytes);
    poll_fn(|context| socket.poll_read(context, &mut buffer)).await.unwrap();
    buffer.filled().to_vec()
}

async fn echo(socket: Socket, capacity: usize) {
    loop {
        let bytes = read(&socket, capacity).await;
        if bytes.is_empty() {
            return;
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            match socket.write_batched(rest).await {
                Ok(written) => rest = &rest[written..],
                Err(error) => {
                    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
                    poll_fn(|context| socket.poll_writable(context)).await;
                }
            }
        }
    }
}

fn pattern(len: usize, seed: usize) -> Vec<u8> {
    (0..len).map(|at| (at / 251 + at + seed) as u8).collect()
}

/// Runs a blocking client while driving the ring.
async fn run_client<T: Send + 'static>(client: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(client).await.unwrap()
}

#[test]
fn alternating_small_and_large_messages_stay_ordered() {
    with_ring(async |ring| {
        for capacity in [7_000, 64 << 10] {
            let (socket, mut client) = pair(&ring);
            let served = spawn_local(echo(socket, capacity));
            run_client(move || {
                let lens = [1, 4096, 4097, 100_000, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 8192, 3];
                for (seed, len) in lens.repeat(5).into_iter().enumerate() {
                    let (sent, mut back) = (pattern(len, seed), vec![0; len]);
                    client.write_all(&sent).unwrap();
                    client.read_exact(&mut back).unwrap();
                    assert!(back == sent, "message {seed} of {len} bytes");
                }
            })
            .await;
            served.await.unwrap();
        }
    });
}

#[test]
fn serves_more_sockets_than_buffers_and_queue_entries() {
    with_ring(async |ring| {
        let (sockets, mut clients): (Vec<_>, Vec<_>) = (0..400).map(|_| pair(&ring)).unzip();
        let served: Vec<_> =
            sockets.into_iter().map(|socket| spawn_local(echo(socket, 16 << 10))).collect();
        for round in 0..3 {
            // The ring is not polled in the meantime, so everything arrives at once.
            for (number, client) in clients.iter_mut().enumerate() {
                client.write_all(&pattern(5000, round + number)).unwrap();
            }
            clients = run_client(move || {
                for (number, client) in clients.iter_mut().enumerate() {
                    let mut back = vec![0; 5000];
                    client.read_exact(&mut back).unwrap();
                    assert!(back == pattern(5000, round + number), "client {number}");
                }
                clients
            })
            .await;
        }
        drop(clients);
        for task in served {
            task.await.unwrap();
        }
    });
}

#[test]
fn write_waits_on_a_full_socket() {
    with_ring(async |ring| {
        let (socket, mut client) = pair(&ring);
        let (piece, mut written) = (pattern(16 << 10, 0), 0);
        while let Ok(count) = socket.write_batched(&piece).await {
            written += count;
        }
        let reader =
            spawn_local(run_client(move || io::copy(&mut client, &mut io::sink()).unwrap()));
        poll_fn(|context| socket.poll_writable(context)).await;
        written += socket.try_write(b"more").unwrap();
        drop(socket);
        assert_eq!(reader.await.unwrap(), written as u64);
    });
}

#[test]
fn unread_socket_stops_receiving_and_detaches_with_its_data() {
    with_ring(async |ring| {
        let (socket, mut client) = pair(&ring);
        client.write_all(b"first").unwrap();
        assert_eq!(read(&socket, 100).await, b"first");
        client.set_nonblocking(true).unwrap();
        let (all, mut written) = (pattern(16 << 20, 0), 0);
        for _ in 0..200 {
            written += client.write(&all[written..]).unwrap_or(0);
            yield_now().await;
        }
        client.shutdown(Shutdown::Write).unwrap();
        let (mut stream, mut received) = socket.detach().await;
        assert!((1..=1 << 20).contains(&received.len()), "{} bytes were kept", received.len());
        stream.set_nonblocking(false).unwrap();
        stream.read_to_end(&mut received).unwrap();
        assert!(received == all[..written]);
    });
}

/// Returns an unread socket whose client has filled the kernel's buffers, and the bytes sent.
async fn flooded(ring: &Ring) -> (Socket, TcpStream, Vec<u8>) {
    let (socket, mut client) = pair(ring);
    socket.inspect(|stream| SockRef::from(stream).set_recv_buffer_size(4 << 20)).unwrap();
    client.write_all(b"first").unwrap();
    assert_eq!(read(&socket, 100).await, b"first");
    client.set_nonblocking(true).unwrap();
    let (mut sent, mut written) = (pattern(4 << 20, 0), 0);
    for _ in 0..50 {
        written += client.write(&sent[written..]).unwrap_or(0);
        yield_now().await;
    }
    sent.truncate(written);
    (socket, client, sent)
}

#[test]
fn a_burst_is_not_copied_before_it_is_read() {
    with_ring(async |ring| {
        let (socket, _client, sent) = flooded(&ring).await;
        assert!(sent.len() > 64 << 10, "{} bytes were sent", sent.len());
        let mut received = Vec::new();
        while received.len() < sent.len() {
            let copied = socket.with(|queues, index| queues.state(index).received.capacity());
            assert!(copied <= 32 << 10, "{copied} bytes on the heap");
            received.extend(read(&socket, 5000).await);
        }
        assert!(received == sent);
    });
}

#[test]
fn unread_sockets_do_not_starve_others() {
    with_ring(async |ring| {
        let mut stalled = Vec::new();
        for _ in 0..8 {
            stalled.push(flooded(&ring).await);
        }
        // The second time their buffers are overdue.
        for pause_ms in [0, 1100] {
            run_client(move || std::thread::sleep(Duration::from_millis(pause_ms))).await;
            let (socket, mut client) = pair(&ring);
            client.write_all(b"served").unwrap();
            assert_eq!(read(&socket, 100).await, b"served");
            let reading = socket.with(|queues, index| queues.state(index).reading);
            assert!(pause_ms == 0 || reading == ReadState::Receiving, "{reading:?}");
        }
        for (socket, _client, sent) in stalled {
            let mut received = Vec::new();
            while received.len() < sent.len() {
                received.extend(read(&socket, 64 << 10).await);
            }
            assert!(received == sent);
        }
    });
}

#[test]
fn dropped_socket_closes_despite_pending_requests() {
    with_ring(async |ring| {
        let (socket, mut client) = pair(&ring);
        client.write_all(b"x").unwrap();
        assert_eq!(read(&socket, 100).await, b"x");
        drop(socket);
        assert_eq!(run_client(move || client.read(&mut [0]).unwrap()).await, 0);
    });
}
