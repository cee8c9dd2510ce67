package manual

var attachSubject = subject{}
