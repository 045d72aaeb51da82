//! Languages: playlists and names of parts have tags of BCP 47, and MP4 tracks codes of ISO 639-2.

/// Tag of a track whose language is not known.
pub(crate) const UNKNOWN: &str = "und";

/// Widespread languages: tag, both codes, and the language's own name. Film files contain these names, so
/// a new entry would change ids.
const KNOWN: &str = "ar ara ara العربية,bg bul bul Български,bn ben ben বাংলা,ca cat cat Català,\
    cs ces cze Čeština,da dan dan Dansk,de deu ger Deutsch,el ell gre Ελληνικά,en eng eng English,\
    es spa spa Español,fa fas per فارسی,fi fin fin Suomi,fr fra fre Français,he heb heb עברית,\
    hi hin hin हिन्दी,hr hrv hrv Hrvatski,hu hun hun Magyar,id ind ind Indonesia,it ita ita Italiano,\
    ja jpn jpn 日本語,ko kor kor 한국어,nl nld dut Nederlands,no nor nor Norsk,pl pol pol Polski,\
    pt por por Português,ro ron rum Română,ru rus rus Русский,sk slk slo Slovenčina,\
    sr srp srp Српски,sv swe swe Svenska,sw swa swa Kiswahili,ta tam tam தமிழ்,th tha tha ไทย,\
    tr tur tur Türkçe,uk ukr ukr Українська,ur urd urd اردو,vi vie vie Tiếng Việt,zh zho chi 中文,\
    und und und Original";

/// Further languages in the same form, for pages only.
const FURTHER: &str = "af afr afr Afrikaans,am amh amh አማርኛ,az aze aze Azərbaycan,be bel bel Беларуская,\
    bs bos bos Bosanski,cy cym wel Cymraeg,eo epo epo Esperanto,et est est Eesti,eu eus baq Euskara,\
    fil fil fil Filipino,ga gle gle Gaeilge,gl glg glg Galego,gu guj guj ગુજરાતી,ha hau hau Hausa,\
    hy hye arm Հայերեն,is isl ice Íslenska,jv jav jav Jawa,ka kat geo ქართული,kk kaz kaz Қазақша,\
    km khm khm ខ្មែរ,kn kan kan ಕನ್ನಡ,ku kur kur Kurdî,lo lao lao ລາວ,lt lit lit Lietuvių,\
    lv lav lav Latviešu,mk mkd mac Македонски,ml mal mal മലയാളം,mn mon mon Монгол,mr mar mar मराठी,\
    ms msa may Melayu,mt mlt mlt Malti,my mya bur မြန်မာ,nb nob nob Norsk bokmål,ne nep nep नेपाली,\
    nn nno nno Norsk nynorsk,pa pan pan ਪੰਜਾਬੀ,ps pus pus پښتو,si sin sin සිංහල,sl slv slv Slovenščina,\
    so som som Soomaali,sq sqi alb Shqip,te tel tel తెలుగు,tl tgl tgl Tagalog,uz uzb uzb Oʻzbek,\
    yo yor yor Yorùbá,yue yue yue 粵語,zu zul zul isiZulu";

/// Tag, code and name of the language with this tag or code.
fn known(wanted: &str) -> Option<[&'static str; 3]> {
    find(KNOWN, wanted)
}

fn find(list: &'static str, wanted: &str) -> Option<[&'static str; 3]> {
    list.split(',').find_map(|line| {
        let mut words = line.splitn(4, ' ');
        let [tag, code, other, name] = [(); 4].map(|()| words.next().unwrap_or_default());
        let is_wanted = [tag, code, other].iter().any(|it| it.eq_ignore_ascii_case(wanted));
        is_wanted.then_some([tag, code, name])
    })
}

/// Whether a text has the form of a tag, such as `en` or `pt-BR`.
pub fn is_tag(text: &str) -> bool {
    let is_subtag =
        |it: &str| (1..=8).contains(&it.len()) && it.bytes().all(|b| b.is_ascii_alphanumeric());
    text.len() <= 35 && text.split('-').all(is_subtag)
}

/// What subtitles are for, if they are no translation of all speech.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// `-sdh`: for the deaf and hard of hearing.
    Captions,
    /// `-forced`: only for signs and for speech in other languages.
    Forced,
}

/// A tag such as `en-sdh` without the purpose at its end, and that purpose.
pub fn split_purpose(tag: &str) -> (&str, Option<Purpose>) {
    match tag.rsplit_once('-') {
        Some((rest, end)) if end.eq_ignore_ascii_case("sdh") => (rest, Some(Purpose::Captions)),
        Some((rest, end)) if end.eq_ignore_ascii_case("forced") => (rest, Some(Purpose::Forced)),
        _ => (tag, None),
    }
}

/// The tag for a code of ISO 639-2, such as `de` for `ger`. Unknown codes stay as they are.
pub fn tag_of(code: &str) -> &str {
    known(code).map_or(code, |[tag, ..]| tag)
}

/// The name of a language in playlists, such as `Português (BR)`; or else its tag.
pub(crate) fn name(tag: &str) -> String {
    name_in(&[KNOWN], tag)
}

/// The name of a language on pages; or else its tag.
pub fn display_name(tag: &str) -> String {
    name_in(&[KNOWN, FURTHER], tag)
}

fn name_in(lists: &[&'static str], tag: &str) -> String {
    match split_purpose(tag) {
        (tag, Some(Purpose::Captions)) => return format!("{} (SDH)", name_in(lists, tag)),
        (tag, Some(Purpose::Forced)) => return format!("{} (forced)", name_in(lists, tag)),
        (_, None) => {}
    }
    let (language, rest) = tag.split_once('-').unwrap_or((tag, ""));
    match lists.iter().find_map(|list| find(list, language)) {
        Some([.., name]) if rest.is_empty() => name.to_owned(),
        Some([.., name]) => format!("{name} ({})", rest.to_ascii_uppercase()),
        None => tag.to_owned(),
    }
}

/// The code of a tag as `mdhd` has it: three letters of five bits.
pub(crate) fn pack(tag: &str) -> u16 {
    let language = tag.split('-').next().unwrap_or(tag);
    let code = known(language).map_or(language, |[_, code, _]| code);
    let is_code = code.len() == 3 && code.bytes().all(|byte| byte.is_ascii_alphabetic());
    let letters = if is_code { code } else { UNKNOWN }.bytes();
    letters.fold(0, |packed, letter| (packed << 5) | u16::from(letter & 31))
}

/// The tag for a code in `mdhd`.
pub(crate) fn unpack(packed: u16) -> String {
    let letter = |shift: u16| char::from((packed >> shift).to_le_bytes()[0] & 31 | 0x60);
    let code: String = [10, 5, 0].map(letter).iter().collect();
    let code = if code.bytes().all(|byte| byte.is_ascii_lowercase()) { &code } else { UNKNOWN };
    tag_of(code).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn languages_survive_their_codes() {
        let tags = ["de", "ger", "pt-BR", "haw", "xx"];
        assert_eq!(tags.map(|tag| unpack(pack(tag))), ["de", "de", "pt", "haw", "und"]);
        assert_eq!(tags.map(name), ["Deutsch", "Deutsch", "Português (BR)", "haw", "xx"]);
        assert_eq!(
            ["en-SDH", "pt-br-forced"].map(name),
            ["English (SDH)", "Português (BR) (forced)"]
        );
        assert_eq!([name("lt"), display_name("lit-sdh")], ["lt", "Lietuvių (SDH)"]);
        assert_eq!((pack("und"), unpack(0).as_str()), (0x55c4, "und"));
    }
}
