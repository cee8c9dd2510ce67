package main

import (
	"fmt"
	"slices"
)

// compare lists the changes that give a released number or RPC another meaning, or that would allow it later.
func compare(released, current *schema) (broken []string) {
	for name, before := range released.calls {
		now, exists := current.calls[name]
		if exists && now != before {
			broken = append(broken, fmt.Sprintf("%s: changed from %s to %s", name, before, now))
		}
	}
	for name, before := range released.types {
		now, exists := current.types[name]
		if !exists {
			continue
		}
		for _, change := range compareNumbers(before, now) {
			broken = append(broken, name+": "+change)
		}
	}
	slices.Sort(broken)
	return broken
}

func compareNumbers(released, current numbering) (broken []string) {
	for number, before := range released.used {
		now, isUsed := current.used[number]
		switch {
		case isUsed && now != before:
			broken = append(broken, fmt.Sprintf("number %d has changed from %s to %s", number, before, now))
		case !isUsed && !current.isReserved(number):
			broken = append(broken, fmt.Sprintf("%s was deleted; add \"reserved %d;\"", before, number))
		}
	}
	for _, r := range released.reserved {
		for number := int64(r.first); number <= int64(r.last); number++ {
			if !current.isReserved(int32(number)) {
				broken = append(broken, fmt.Sprintf("number %d is no longer reserved", number))
				break
			}
		}
	}
	return broken
}
