"""Is a tool that knows no lease. It connects to the director's port, and sends a document for each `write TARGET`, until another line comes."""
import sys

from steps import Director, put, result

director = Director({'director': sys.argv[1]}, {})
while (command := director.next())[:1] == ['write']:
    director.say(str(put(result(command[1], {}), {})))
