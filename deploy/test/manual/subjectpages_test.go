package manual

var pagesSubject = subject{
	elsewhere: map[string]string{"docs/reference/page-api.md": "TestPageAPIClients_Slow in deploy/test/e2e"},
}
