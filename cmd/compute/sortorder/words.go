package sortorder

// words are the strings of a trial. Stored trials refer to them by position, in one byte. So the list may grow at its end,
// up to 256 strings, but nothing in it may change.
var words = []string{
	// Case, digits, blanks and punctuation.
	"a", "A", "b", "B", "z", "Z", "ab", "aB", "Ab", "a b", "a-b", "a_b", "a.b", "a'b", "a c", "a-a", "a1", "a@b",
	"a/b", "a+b", " a", "_a", "-a", "1", "2", "10", "11", "1-1", "1.1", "01", "-1", "$", "%", "*", "~", "(a)", "#",
	// Letters and pairs that languages treat specially.
	"aa", "ae", "af", "ch", "ci", "cs", "cz", "d", "dz", "h", "i", "I", "ia", "iz", "ij", "j", "ll", "lz", "ng",
	"nz", "ss", "st", "th", "tz", "va", "vz", "wa", "y", "Y", "ya",
	// Accents, in composed and decomposed form.
	"á", "à", "â", "ä", "Ä", "å", "æ", "ā", "āa", "az", "ą", "ç", "č", "ð", "đ", "é", "e\u0301", "ē", "ğ", "ı",
	"İ", "ī", "ł", "ñ", "ö", "ø", "ő", "ō", "œ", "ř", "ş", "š", "ß", "ẞ", "þ", "ü", "ū", "ž", "ơ", "ệ", "ɛ", "ɣ",
	"cote", "coté", "côte", "côté",
	// Other scripts.
	"α", "Ω", "ς", "σ", "а", "Я", "е", "ё", "й", "є", "ґ", "ӑ", "ҫ", "ա", "ა", "\u05d0", "\u0627", "\u0622",
	"\u06cc", "क", "क्ष", "ক", "க", "ക", "ก", "เก", "ข", "ๆ", "ฯ", "๑", "ཀ", "ሀ", "あ", "ア", "ｱ", "が", "ー", "一",
	"中", "文", "阿", "㐀", "𠀀", "가", "힣", "ㄱ",
	// Symbols, and characters from Unicode 9 to 16.
	"€", "£", "§", "½", "²", "–", "’", "ａ", "\u00a0", "\u200b", "\ue000", "\ufffd", "\u2764", "\U0001f600",
	"\U0001f923", "\u20bf", "\u1c90", "\u32ff", "\U0001f972", "\U0001fae0", "\U0001fae8", "\U0001fae9",
}
