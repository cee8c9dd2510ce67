package sqlscript

// ArrayText returns the input text of a text[] with at least one element.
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
