package manual

var undoSubject = subject{}
