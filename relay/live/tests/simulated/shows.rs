//! From the encoder to the film.

use crate::world::{Fault, SUPER_NODE, World};
use nsn_live::{recorder::Disk, status::Event};
use nsn_media::frame::Frame;

fn end_show(world: &mut World) {
    world.disconnect_encoder();
    world.recorder.end_stream(world.now.instant);
    world.run(2);
}

#[test]
fn show_outlasts_its_encoder_by_two_minutes() {
    for lacks_film_request in [false, true] {
        let mut world = World::new(1);
        world.lacks_film_request = lacks_film_request;
        world.run(5);
        world.disconnect_encoder();
        world.run(115);
        let status = world.nodes[1].status.as_ref().unwrap();
        assert_eq!((status.is_paused, status.title.as_deref()), (true, Some("News")));

        world.connect_encoder();
        world.run(5);
        world.disconnect_encoder();
        world.run(122);
        assert!(matches!(
            world.nodes[1].events[..],
            [Event::Started(_), Event::Ended(_), Event::Film(_)]
        ));
        assert_eq!(world.films, [world.window(1).head.film.unwrap()]);
        assert!(!world.sender.wants_connection());
    }
}

#[test]
fn super_node_gets_the_newest_form_that_it_knows() {
    for (lacks_film_file_request, lacks_film_request) in
        [(false, false), (true, false), (true, true)]
    {
        let mut world = World::new(1);
        world.lacks_film_file_request = lacks_film_file_request;
        world.lacks_film_request = lacks_film_request;
        world.run(5);
        end_show(&mut world);

        let film = &world.offered_films[0];
        let file = &film.file.as_ref().unwrap().manifest;
        let expected = if lacks_film_file_request { film.plain.id() } else { file.id() };
        assert_eq!(world.films, [expected]);
        assert_eq!(world.window(1).head.film, Some(expected));
    }
}

#[test]
fn shows_are_recorded_without_a_super_node() {
    let mut world = World::new(0);
    world.nodes[SUPER_NODE].fault = Some(Fault::Silent);
    for _ in 0..2 {
        world.run(5);
        end_show(&mut world);
        world.connect_encoder();
    }
    world.run(5);

    world.nodes[SUPER_NODE].fault = None;
    world.run(1);
    assert!(world.is_current(SUPER_NODE));
    assert_eq!(world.films.len(), 2);
}

#[test]
fn waiting_film_holds_no_stream_up() {
    for lacks_film_request in [false, true] {
        let mut world = World::new(1);
        world.lacks_film_request = lacks_film_request;
        world.nodes[SUPER_NODE].fault = Some(Fault::DiskFull);
        world.run(5);
        end_show(&mut world);
        world.connect_encoder();
        world.run(3);
        assert!(world.is_current(1) && world.films.is_empty());

        world.nodes[SUPER_NODE].fault = None;
        world.run(6);
        assert_eq!(world.films.len(), usize::from(!lacks_film_request));
        end_show(&mut world);
        assert_eq!(world.films.len(), 2);
    }
}

#[test]
fn rare_keyframes_only_let_new_viewers_wait() {
    let mut world = World::new(1);
    world.is_key = Box::new(|stamp| stamp % 60_000 == 0);
    world.nodes[1].fault = Some(Fault::Silent);
    world.run(50);
    world.nodes[1].fault = None;
    world.run(5);
    assert!(world.is_current(1) && world.window(1).newest_key().is_none());

    world.run(6);
    assert!(world.window(1).newest_key().is_some());
    assert_eq!(world.printed.iter().filter(|line| line.contains("keyframes are rare")).count(), 1);
}

#[test]
fn wrong_configuration_ends_only_the_connection() {
    let mut world = World::new(0);
    world.run(5);
    world.recorder.on_frame(Frame::VideoConfig(Vec::new()), world.now.instant);
    world.run(1);
    assert!(world.printed.last().unwrap().contains("H.264 cannot be used"));

    world.connect_encoder();
    world.run(5);
    assert!(world.window(SUPER_NODE).head.end() > 15);
}

#[test]
fn full_disk_is_announced_and_freed_by_a_film() {
    let mut world = World::new(0);
    world.run(5);
    let disk = Disk { free: 1000, rate: 1, unwritten: 0, has_waiting_films: false };
    world.recorder.on_disk(disk);
    world.recorder.on_disk(Disk { unwritten: 1, has_waiting_films: true, ..disk });
    world.run(2);
    assert!(world.printed.last().unwrap().contains("30 minutes") && world.films.is_empty());

    world.recorder.on_disk(Disk { unwritten: 1, ..disk });
    world.run(2);
    assert!(world.is_current(SUPER_NODE) && world.window(SUPER_NODE).head.parts[0].is_key);
    assert_eq!(world.films.len(), 1);
}
