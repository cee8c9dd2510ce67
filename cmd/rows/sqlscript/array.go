package sqlscript

// ArrayText returns the input text of a text[], such as {"a",NULL,"b\"c"}. A nil value is NULL. There must be at least
// one value, because the opening brace replaces the comma before the first.
func ArrayText(values [][]byte) (text []byte) {
	for _, value := range values {
		if value == nil {
			text = append(text, ",NULL"...)
			continue
		}
		text = append(text, `,"`...)
		for _, b := range value {
			if b == '"' || b == '\\' {
				text = append(text, '\\')
			}
			text = append(text, b)
		}
		text = append(text, '"')
	}
	text[0] = '{'
	return append(text, '}')
}
