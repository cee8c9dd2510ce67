package manual

var operatingSubject = subject{}
