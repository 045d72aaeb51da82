use frame_support::{assert_noop, assert_ok};
use sp_runtime::{DispatchError::BadOrigin, DispatchResult};

use super::check;
use crate::{Call, Error, Profile, mock::*};

fn set(name: Option<&[u8]>) -> DispatchResult {
    let profile =
        name.map(|name| Profile { name: name.into(), picture: None, live_key: Some([1; 32]) });
    submit(by(PUBLISHER), Call::set_channel { profile })
}

#[test]
fn channel_holds_one_deposit_until_it_is_deleted() {
    new_chain().execute_with(|| {
        assert_ok!(set(Some(b"News")));
        let left = balance(PUBLISHER);
        assert_ok!(set(Some(b"Sport")));
        assert!(left < ENDOWMENT && balance(PUBLISHER) == left);
        assert_eq!(Catalogue::channel(&PUBLISHER).unwrap().profile.name, b"Sport");
        check();
        assert_ok!(set(None));
        assert_eq!((balance(PUBLISHER), Catalogue::channel(&PUBLISHER)), (ENDOWMENT, None));
        assert_noop!(set(None), Error::<Test>::NoChannel);
        for name in [&b""[..], b"a\nb", b"\xff", &[b'a'; 65]] {
            assert_noop!(set(Some(name)), Error::<Test>::BadName);
        }
        check();
    });
}

#[test]
fn barred_channel_stays_until_root_allows_it() {
    new_chain().execute_with(|| {
        let bar = |origin, barred| submit(origin, Call::bar_channel { account: PUBLISHER, barred });
        assert_noop!(bar(RuntimeOrigin::root(), true), Error::<Test>::NoChannel);
        assert_ok!(set(Some(b"News")));
        assert_noop!(bar(by(PUBLISHER), true), BadOrigin);
        assert_ok!(bar(RuntimeOrigin::root(), true));
        assert!(Catalogue::channel(&PUBLISHER).unwrap().barred);
        assert_noop!(set(Some(b"Other")), Error::<Test>::ChannelBarred);
        assert_noop!(set(None), Error::<Test>::ChannelBarred);
        assert_ok!(bar(RuntimeOrigin::root(), false));
        assert_ok!(set(None));
    });
}
