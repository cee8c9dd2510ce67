package manual

var primarySubject = subject{}
